//! What a run gets for having waited long, in a pool whose order lets others pass it.
//!
//! Were a run never stopped again once it had waited for a day, the longest runs of a busy pool would soon hold all of it,
//! and short ones would queue behind them. So in a pool that shares time, each age bound of waiting earns a run one turn
//! before all others, and only the last earns it its devices for good.

use crate::runs::Run;

/// Age bounds of waiting after which a run in a pool that shares time keeps its devices. Chosen on the Philly trace
/// (docs/performance.md).
const BOUNDS_UNTIL_PERMANENT: u64 = 12;

/// A turn lasts the age bound divided by this: one hour for the default bound of one day.
const SLICES_PER_BOUND: u64 = 24;

/// The age bound of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AgeBound {
    length_us: u64,
    /// How many of them a run waits before it is overdue for good.
    until_permanent: u64,
}

/// How long a run has been without devices since it was submitted.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct WaitTime {
    /// Before its last attempt that has ended.
    pub earlier_us: u64,
    /// In all, up to its live attempt.
    pub total_us: u64,
}

impl WaitTime {
    /// Of a run that waits at this moment, or got its devices then.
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
    /// A run that has waited so long stays overdue.
    pub fn once(length_ms: u64) -> Self {
        Self {
            length_us: length_ms.saturating_mul(1000),
            until_permanent: 1,
        }
    }

    /// A run gets a turn each time it has waited so long.
    pub fn time_sliced(length_ms: u64) -> Self {
        Self {
            until_permanent: BOUNDS_UNTIL_PERMANENT,
            ..Self::once(length_ms)
        }
    }

    /// The total wait at which a run is overdue.
    pub fn due_after_us(self, waited: WaitTime) -> u64 {
        let passed = waited.earlier_us.checked_div(self.length_us).unwrap_or(0);
        let bounds = passed.saturating_add(1).min(self.until_permanent);
        self.length_us.saturating_mul(bounds)
    }

    /// For how long an attempt that began after this wait is not stopped for another's level; `u64::MAX`: for good.
    pub fn slice_us(self, waited: WaitTime) -> u64 {
        // The first comparison spares nearly every run a division.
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
    fn each_bound_earns_one_slice_and_twelfth_is_unlimited() {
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
    fn single_bound_protects_run_permanently() {
        let bound = AgeBound::once(DAY_MS);
        assert_eq!(bound.slice_us(waited(0, 23)), 0);
        assert_eq!(bound.slice_us(waited(25, 26)), u64::MAX);
        assert_eq!(bound.due_after_us(waited(25, 26)), 24 * HOUR_US);
    }
}
