//! Predicts a run's duration from recent similar runs.

use serde::{Deserialize, Serialize};
use std::collections::VecDeque;

/// Number of recent runs from which the median duration is computed.
const RECENT_RUNS: usize = 16;
const MIN_RUNS: usize = 3;

/// The latest durations in a group of similar runs. The caller chooses the time unit.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RecentDurations(VecDeque<u64>);

impl RecentDurations {
    /// Adds a sample, evicting the oldest if the window is full.
    pub fn add(&mut self, duration: u64) {
        if self.0.len() >= RECENT_RUNS {
            self.0.pop_front();
        }
        self.0.push_back(duration);
    }

    /// Returns the median, or `None` if there are too few samples.
    pub fn median(&self) -> Option<u64> {
        if self.0.len() < MIN_RUNS {
            return None;
        }
        let mut sorted: Vec<u64> = self.0.iter().copied().collect();
        sorted.sort_unstable();
        Some(sorted[sorted.len() / 2])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn predicted_duration_is_median_of_recent_run_durations() {
        let mut recent = RecentDurations::default();
        for duration in [10, 1_000] {
            recent.add(duration);
        }
        assert_eq!(recent.median(), None);
        recent.add(30);
        assert_eq!(recent.median(), Some(30));
        for _ in 0..RECENT_RUNS {
            recent.add(500);
        }
        assert_eq!(recent.median(), Some(500));
    }
}
