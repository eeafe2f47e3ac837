//! Deduplicates the metrics of a resumed run. Steps between the checkpoint and the interruption are logged twice. Both
//! versions stay stored, but reads omit the first, whose work was lost.

use platform_spec::checkpoints::ResumeView;
use platform_spec::tracking::Point;
use std::ops::Range;

/// Identifies a metric's points whose steps were logged again after the run resumed from a checkpoint.
pub(crate) struct SupersededPoints {
    /// For each resume, the time range from the checkpoint to the resume, and the lowest step logged afterwards.
    rollbacks: Vec<(Range<u64>, Option<i64>)>,
}

impl SupersededPoints {
    /// Creates the filter for metric `key`. Returns `None` if resuming cannot have replaced any of its points.
    pub fn new(key: &str, resumes: &[ResumeView]) -> Option<Self> {
        let rollback =
            |resume: &ResumeView| Some((resume.checkpoint.as_ref()?.saved_us..resume.at_us, None));
        let rollbacks: Vec<_> = resumes.iter().filter_map(rollback).collect();
        // Keep all points of system metrics after a resume: their steps count samples, not training steps.
        (!rollbacks.is_empty() && !key.starts_with("system/")).then_some(Self { rollbacks })
    }

    /// Records a point. Call this for every point of the metric before calling [`Self::contains`].
    pub fn observe(&mut self, point: Point) {
        for (lost, lowest) in &mut self.rollbacks {
            if point.time_us >= lost.end {
                *lowest = Some(lowest.map_or(point.step, |step| step.min(point.step)));
            }
        }
    }

    pub fn contains(&self, point: Point) -> bool {
        let mut rollbacks = self.rollbacks.iter();
        rollbacks.any(|(lost, lowest)| {
            lost.contains(&point.time_us) && lowest.is_some_and(|step| step <= point.step)
        })
    }
}
