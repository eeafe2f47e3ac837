//! Classifies off-platform GPU use as experiments or services.
//!
//! Agents aggregate this use by node, user, command and hour, without process IDs. Consecutive hours therefore form a
//! session, which is classified by its length.

use super::{HOUR_US, MINUTE_US};
use std::collections::BTreeMap;
use std::ops::Range;

/// Off-platform GPU use that lasts this many hours counts as a deployed service. Longer than a weekend training job.
pub(super) const SERVICE_HOURS: u64 = 72;
/// Minimum GPU minutes for a stretch of off-platform GPU use to count as an experiment.
pub(super) const EXPERIMENT_MINUTES: u64 = 10;

/// Consecutive hours in which one user ran one command on the GPUs of one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GpuSession {
    pub os_user: String,
    /// Start of the first hour.
    since_us: u64,
    /// GPU time of each hour.
    gpu_us: Vec<u64>,
}

/// Splits the GPU time of one user, command and node into sessions at each gap. `hours` is keyed by start time.
pub fn sessions(os_user: &str, hours: &BTreeMap<u64, u64>) -> Vec<GpuSession> {
    let mut sessions: Vec<GpuSession> = Vec::new();
    for (hour_us, gpu_us) in hours {
        match sessions.last_mut() {
            Some(last) if last.range().end == *hour_us => last.gpu_us.push(*gpu_us),
            _ => sessions.push(GpuSession {
                os_user: os_user.to_owned(),
                since_us: *hour_us,
                gpu_us: vec![*gpu_us],
            }),
        }
    }
    sessions
}

impl GpuSession {
    pub(super) fn range(&self) -> Range<u64> {
        self.since_us..self.since_us + self.gpu_us.len() as u64 * HOUR_US
    }

    /// Returns the GPU time of the hours that start within `range`.
    pub fn gpu_us_in(&self, range: &Range<u64>) -> u64 {
        let hours = self.range().step_by(HOUR_US as usize).zip(&self.gpu_us);
        let within = hours.filter(|(hour_us, _)| range.contains(hour_us));
        within.map(|(_, gpu_us)| gpu_us).sum()
    }

    /// Returns the period in which the session counts as a service: from `SERVICE_HOURS` after its start to its end.
    pub(super) fn as_service(&self) -> Option<Range<u64>> {
        let range = self.since_us + (SERVICE_HOURS - 1) * HOUR_US..self.range().end;
        (!range.is_empty()).then_some(range)
    }

    /// If the session is an experiment, returns the start of its last hour. `None` until an hour after it ends.
    pub(super) fn as_experiment(&self, now_us: u64) -> Option<u64> {
        let range = self.range();
        let has_ended = range.end + HOUR_US <= now_us;
        let is_too_short = self.gpu_us_in(&range) < EXPERIMENT_MINUTES * MINUTE_US;
        (has_ended && !is_too_short && self.as_service().is_none()).then(|| range.end - HOUR_US)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gpu_use_outside_platform_counts_as_experiment_or_service_by_its_duration() {
        let busy = |hours: Range<u64>, minutes: u64| {
            hours.map(move |hour| (hour * HOUR_US, minutes * MINUTE_US))
        };
        let hours = busy(0..1, 9)
            .chain(busy(2..4, 5))
            .chain(busy(10..81, 60))
            .chain(busy(100..172, 60))
            .chain(busy(199..200, 60));
        let found = sessions("eng-01", &hours.collect());
        let kinds = found.iter().map(|session| {
            let experiment = session.as_experiment(200 * HOUR_US + 1);
            let service = session.as_service().map(|range| range.start);
            [experiment, service].map(|at_us| at_us.map(|at_us| at_us / HOUR_US))
        });
        assert_eq!(
            kinds.collect::<Vec<_>>(),
            [
                [None, None],
                [Some(3), None],
                [Some(80), None],
                [None, Some(171)],
                [None, None],
            ]
        );
    }
}
