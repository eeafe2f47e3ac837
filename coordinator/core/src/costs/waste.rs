//! Classifies the wasted GPU time of an attempt.

use crate::runs::{Attempt, Run, StopReason};

/// Maximum idle periods stored per attempt, so that a long run does not grow the replicated state without bound.
const MAX_IDLE_PERIODS: usize = 256;

/// A kind of wasted GPU time. If several apply, the first variant wins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Waste {
    /// The time for which an attempt held its GPUs before its program started.
    Starting,
    /// All GPUs were idle.
    Idle,
    /// The time after a stalled attempt's last activity.
    Stalled,
    /// The time between an attempt's last checkpoint and its interruption.
    Lost,
}

impl Attempt {
    /// Adds the current idle period, if any, to `past_idle_us`, with `until_us` as its end.
    pub fn record_idle_period(&mut self, until_us: u64) {
        let Some(idle) = self.idle.filter(|idle| idle.since_us < until_us) else {
            return;
        };
        let periods = &mut self.past_idle_us;
        periods.push((idle.since_us, until_us));
        if periods.len() > MAX_IDLE_PERIODS {
            // Too many periods: join the two with the smallest gap between them, keeping the total idle time the same.
            let gap = |at: &usize| periods[*at].0.saturating_sub(periods[at - 1].1);
            let at = (1..periods.len()).min_by_key(gap).unwrap_or(1);
            let (start_us, end_us) = periods.remove(at);
            periods[at - 1].1 += end_us - start_us;
        }
    }
}

impl Run {
    /// Whether an attempt lost its unsaved work. Cancellation does not count as an interruption.
    pub fn was_interrupted(&self, attempt: &Attempt) -> bool {
        self.spec.serving.is_none()
            && self.spec.launch.workspace.is_none()
            && attempt
                .end
                .as_ref()
                .is_some_and(|end| !end.kind.is_success())
            && !matches!(
                attempt.stopping,
                Some(StopReason::Cancelled | StopReason::Idle)
            )
    }

    /// Returns an attempt's wasted periods as non-overlapping `(kind, start, end)`. `saved_us` is the time of its last
    /// checkpoint. An end of `u64::MAX` means that the period lasts until the attempt ends.
    pub fn waste(&self, attempt: &Attempt, saved_us: Option<u64>) -> Vec<(Waste, u64, u64)> {
        let mut periods = vec![(Waste::Starting, 0, attempt.started_us.unwrap_or(u64::MAX))];
        let idle_now = attempt.idle.map(|idle| (idle.since_us, u64::MAX));
        let idle = attempt.past_idle_us.iter().copied().chain(idle_now);
        periods.extend(idle.map(|(start_us, end_us)| (Waste::Idle, start_us, end_us)));
        // A successful attempt was working even if it looked stalled, so count stalled time only for other attempts.
        if !attempt
            .end
            .as_ref()
            .is_some_and(|end| end.kind.is_success())
        {
            periods.extend(
                attempt
                    .stalled_since_us
                    .map(|since_us| (Waste::Stalled, since_us, u64::MAX)),
            );
        }
        if self.was_interrupted(attempt) {
            periods.push((Waste::Lost, saved_us.unwrap_or(0), u64::MAX));
        }
        let mut edges: Vec<u64> = periods
            .iter()
            .flat_map(|period| [period.1, period.2])
            .collect();
        edges.sort_unstable();
        edges.dedup();
        let classify = |pair: &[u64]| {
            let first = periods
                .iter()
                .find(|period| (period.1..period.2).contains(&pair[0]))?;
            Some((first.0, pair[0], pair[1]))
        };
        edges.windows(2).filter_map(classify).collect()
    }
}
