//! The time that the leader gives its entries: the wall clock's, except that it neither goes back nor stands still when
//! that is set back. What runs meanwhile is charged for its time.

use std::time::{SystemTime, UNIX_EPOCH};

/// While it is ahead of the wall clock it loses one part in so many, until both agree again.
const SLOWER_BY: u64 = 100;

/// The last stamp given, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Stamps {
    last_us: u64,
    /// By a clock that nobody sets.
    steady_us: u64,
}

impl Stamps {
    pub(crate) fn new(last_us: u64, steady_us: u64) -> Self {
        Self { last_us, steady_us }
    }

    /// The stamp for now.
    pub(crate) fn at(self, wall_us: u64, steady_us: u64) -> u64 {
        let passed_us = steady_us.saturating_sub(self.steady_us);
        let passed_us = passed_us - passed_us / SLOWER_BY;
        wall_us.max(self.last_us.saturating_add(passed_us))
    }

    /// After this one.
    pub(crate) fn given(&mut self, stamp_us: u64, steady_us: u64) {
        if stamp_us > self.last_us {
            *self = Self::new(stamp_us, steady_us);
        }
    }
}

/// Microseconds since the Unix epoch. What goes into the log is stamped by the driver, which never lets
/// it go back.
pub fn now_us() -> u64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| {
            u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_goes_on_when_the_clock_is_set_back_until_both_agree() {
        const HOUR_US: u64 = 3_600_000_000;
        let mut stamps = Stamps::new(10 * HOUR_US, 0);
        let mut last_us = 0;
        // Set back by an hour; an entry each minute for 200 hours.
        for minute in 1..12_000 {
            let steady_us = minute * HOUR_US / 60;
            let wall_us = 9 * HOUR_US + steady_us;
            let stamp_us = stamps.at(wall_us, steady_us);
            assert!(stamp_us > last_us, "it stands still");
            if minute == 600 {
                assert_eq!(stamp_us, 10 * HOUR_US + 10 * HOUR_US / 100 * 99);
            }
            stamps.given(stamp_us, steady_us);
            last_us = stamp_us;
        }
        assert_eq!(last_us, 9 * HOUR_US + 11_999 * HOUR_US / 60, "both agree");
    }

    #[test]
    fn a_clock_that_runs_is_taken_as_it_is() {
        let stamps = Stamps::new(5, 5);
        assert_eq!(stamps.at(5, 5), 5);
        assert_eq!(stamps.at(1_000_005, 1_000_005), 1_000_005);
        assert_eq!(stamps.at(9_000_000, 5), 9_000_000, "it was set forward");
    }
}
