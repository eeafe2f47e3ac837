//! Starvation protection for non-FIFO pools: a run that has waited for the "age bound" is overdue and goes first.
//!
//! In a time-sharing pool, each such wait protects the run from time slicing for only one slice. Protection becomes
//! permanent only after many waits, because long runs would otherwise fill a busy pool and block short runs.

use crate::runs::Run;

/// A run whose total wait is this multiple of the age bound is no longer time-sliced. Tuned on the Philly trace.
const BOUNDS_UNTIL_PERMANENT: u64 = 12;

/// A time slice is the age bound divided by this: one hour for the default bound of one day.
const SLICES_PER_BOUND: u64 = 24;

/// The wait after which a run moves to the front of its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeBound {
    length_us: u64,
    /// A run stays overdue permanently once its total wait reaches this multiple of the age bound.
    until_permanent: u64,
}

/// Time that a run has spent without devices since submission.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaitTime {
    /// Total time waited before the most recently ended attempt was placed.
    pub earlier_us: u64,
    /// Total time waited so far, or until the active attempt was placed.
    pub total_us: u64,
}

impl WaitTime {
    /// Computes a run's wait time up to `until_us`, when the run was either still queued or just placed.
    pub fn of(run: &Run, until_us: u64) -> Self {
        let total_us = until_us.saturating_sub(run.submitted_us.saturating_add(run.held_us()));
        let current_wait_us = until_us.saturating_sub(run.waiting_since_us());
        Self {
            earlier_us: total_us.saturating_sub(current_wait_us),
            total_us,
        }
    }
}

impl AgeBound {
    /// Creates a bound under which a run that has waited `length_ms` in total goes first from then on.
    pub fn once(length_ms: u64) -> Self {
        Self {
            length_us: length_ms.saturating_mul(1000),
            until_permanent: 1,
        }
    }

    /// Creates an age bound under which each `length_ms` of waiting earns a run one protected time slice.
    pub fn time_sliced(length_ms: u64) -> Self {
        Self {
            until_permanent: BOUNDS_UNTIL_PERMANENT,
            ..Self::once(length_ms)
        }
    }

    /// Returns the total wait at which a run becomes overdue, and so moves to the front of its queue.
    pub fn due_after_us(self, waited: WaitTime) -> u64 {
        let passed = waited.earlier_us.checked_div(self.length_us).unwrap_or(0);
        let bounds = passed.saturating_add(1).min(self.until_permanent);
        self.length_us.saturating_mul(bounds)
    }

    /// Returns how long an attempt is protected from time slicing after this wait. `u64::MAX` means forever.
    pub fn slice_us(self, waited: WaitTime) -> u64 {
        // The first comparison avoids a division in the common case.
        if waited.total_us < self.length_us || waited.total_us < self.due_after_us(waited) {
            0
        } else if waited.total_us < self.length_us.saturating_mul(self.until_permanent) {
            self.length_us / SLICES_PER_BOUND
        } else {
            u64::MAX
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_US: u64 = 3_600_000_000;
    const DAY_MS: u64 = 86_400_000;

    fn waited(earlier_hours: u64, total_hours: u64) -> WaitTime {
        WaitTime {
            earlier_us: earlier_hours * HOUR_US,
            total_us: total_hours * HOUR_US,
        }
    }

    #[test]
    fn each_long_wait_protects_run_for_one_time_slice_and_twelfth_protects_it_forever() {
        let bound = AgeBound::time_sliced(DAY_MS);
        for (earlier, total, due_after, slice_us) in [
            (0, 23, 24, 0),
            (0, 24, 24, HOUR_US),
            (23, 25, 24, HOUR_US),
            (25, 47, 48, 0),
            (25, 48, 48, HOUR_US),
            (287, 288, 288, u64::MAX),
            (300, 300, 288, u64::MAX),
        ] {
            let waited = waited(earlier, total);
            assert_eq!(
                bound.due_after_us(waited),
                due_after * HOUR_US,
                "{waited:?}"
            );
            assert_eq!(bound.slice_us(waited), slice_us, "{waited:?}");
        }
    }

    #[test]
    fn without_time_slicing_run_that_waited_too_long_stays_protected_forever() {
        let bound = AgeBound::once(DAY_MS);
        assert_eq!(bound.slice_us(waited(0, 23)), 0);
        assert_eq!(bound.slice_us(waited(25, 26)), u64::MAX);
        assert_eq!(bound.due_after_us(waited(25, 26)), 24 * HOUR_US);
    }
}
