//! Attained-service levels: runs that have used less GPU time have a lower level and go first.
//!
//! Geometric thresholds need no duration estimates and suit heavy-tailed workloads. Using few levels keeps similar runs
//! from repeatedly preempting each other (Gu et al., Tiresias, NSDI 2019).

use super::age_bound::{AgeBound, WaitTime};
use crate::runs::Run;

/// The queue tier that goes first, for runs that have waited as long as their pool's age bound.
pub const OVERDUE: u32 = 0;

/// The last queue tier, for the runs that have used the most GPU time. Regular tiers start at 1.
pub const LAST_LEVEL: u32 = 7;

/// GPU time after which a run drops to queue tier 2, in milli-GPU microseconds. Tuned on the Philly cluster trace.
const SECOND_LEVEL: u128 = 3_200 * 1_000 * 1_000_000;

/// Returns the GPU time after which a run drops to queue tier `level` (2 or more). Quadruples with each tier.
fn level_threshold(level: u32) -> u128 {
    SECOND_LEVEL << (2 * (level - 2))
}

/// Returns the queue tier of a run that has used `attained` milli-GPU microseconds. Lower tiers go first.
pub fn level_of(attained: u128) -> u32 {
    (2..=LAST_LEVEL)
        .take_while(|level| level_threshold(*level) <= attained)
        .last()
        .unwrap_or(1)
}

/// When an active run will have used enough GPU time to enter each queue tier, if it keeps its current GPUs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LevelSchedule {
    /// When the run enters each queue tier, starting with tier 1. `u64::MAX` means never.
    enters_us: [u64; LAST_LEVEL as usize],
    waited: WaitTime,
}

impl LevelSchedule {
    /// Computes when a run's accumulated GPU time puts it in each queue tier. Returns `None` if the run is not active.
    pub fn of(run: &Run) -> Option<Self> {
        let placed_us = run.held_since_us()?;
        let waited = WaitTime::of(run, placed_us);
        let attained = run.attained_gpu_milli_us();
        Some(Self::new(placed_us, attained, run.working_milli(), waited))
    }

    fn new(placed_us: u64, attained: u128, held_milli: u64, waited: WaitTime) -> Self {
        let mut enters_us = [placed_us; LAST_LEVEL as usize];
        for (level, at_us) in (2..).zip(&mut enters_us[1..]) {
            let after_us = match (level_threshold(level).saturating_sub(attained), held_milli) {
                (0, _) => 0,
                // CPU-only runs use no GPU time, so they never reach the next level.
                (_, 0) => u128::MAX,
                (missing, rate) => missing.div_ceil(u128::from(rate)),
            };
            *at_us = placed_us.saturating_add(u64::try_from(after_us).unwrap_or(u64::MAX));
        }
        Self { enters_us, waited }
    }

    pub fn placed_us(&self) -> u64 {
        self.enters_us[0]
    }

    /// Returns when the run reaches queue tier `level` or higher, if ever. [`OVERDUE`] lasts for the run's time slice.
    pub fn reaches_us(&self, level: u32, age_bound: AgeBound) -> Option<u64> {
        if level == OVERDUE {
            return Some(self.placed_us());
        }
        let enters_us = *self.enters_us.get(level as usize - 1)?;
        Some(enters_us.max(self.slice_ends_us(age_bound))).filter(|at_us| *at_us != u64::MAX)
    }

    fn slice_ends_us(&self, age_bound: AgeBound) -> u64 {
        match age_bound.slice_us(self.waited) {
            0 => 0,
            slice_us => self.placed_us().saturating_add(slice_us),
        }
    }

    /// Returns the run's queue tier at `now_us`. Lower tiers go first.
    pub fn level(&self, now_us: u64, age_bound: AgeBound) -> u32 {
        if now_us < self.slice_ends_us(age_bound) {
            return OVERDUE;
        }
        let later = self.enters_us[1..].iter();
        later.fold(1, |level, at_us| level + u32::from(*at_us <= now_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND_US: u64 = 1_000_000;

    #[test]
    fn each_usage_level_needs_four_times_the_gpu_time_of_the_previous_one() {
        for (attained, level) in [
            (0, 1),
            (SECOND_LEVEL - 1, 1),
            (SECOND_LEVEL, 2),
            (4 * SECOND_LEVEL - 1, 2),
            (4 * SECOND_LEVEL, 3),
            (1_024 * SECOND_LEVEL, 7),
            (u128::MAX, 7),
        ] {
            assert_eq!(level_of(attained), level, "{attained}");
        }
    }

    #[test]
    fn run_with_more_gpus_reaches_next_usage_level_sooner() {
        let reaches = |attained, held_milli, level| {
            LevelSchedule::new(5, attained, held_milli, WaitTime::default())
                .reaches_us(level, AgeBound::once(1))
        };
        assert_eq!(reaches(0, 1_000, 2), Some(5 + 3_200 * SECOND_US));
        assert_eq!(reaches(0, 8_000, 2), Some(5 + 400 * SECOND_US));
        assert_eq!(reaches(SECOND_LEVEL, 8_000, 2), Some(5));
        assert_eq!(reaches(SECOND_LEVEL, 8_000, 3), Some(5 + 1_200 * SECOND_US));
        assert_eq!(reaches(0, 8_000, LAST_LEVEL + 1), None);
        assert_eq!(reaches(0, 0, 2), None, "CPU-only runs stay at level 1");
    }

    #[test]
    fn run_that_waited_too_long_stays_most_urgent_for_its_time_slice() {
        let waited = WaitTime {
            earlier_us: 0,
            total_us: 24 * SECOND_US,
        };
        let schedule = LevelSchedule::new(0, 4 * SECOND_LEVEL, 1_000, waited);
        assert_eq!(schedule.level(0, AgeBound::time_sliced(25_000)), 3);
        let time_sliced = AgeBound::time_sliced(24_000);
        assert_eq!(schedule.level(SECOND_US - 1, time_sliced), OVERDUE);
        assert_eq!(schedule.level(SECOND_US, time_sliced), 3);
        assert_eq!(schedule.reaches_us(1, time_sliced), Some(SECOND_US));
        assert_eq!(schedule.reaches_us(1, AgeBound::once(24_000)), None);
    }
}
