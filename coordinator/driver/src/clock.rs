//! Timestamps for log entries. They follow the wall clock, but keep advancing when it steps back, so that runs are
//! still charged for their time.

use std::time::{SystemTime, UNIX_EPOCH};

/// After the wall clock steps back, log time runs 1 % slow until the wall clock catches up.
const SLEW_DIVISOR: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LogClock {
    last_us: u64,
    /// Monotonic clock reading at which `last_us` was issued.
    monotonic_us: u64,
}

impl LogClock {
    pub(crate) fn new(last_us: u64, monotonic_us: u64) -> Self {
        Self {
            last_us,
            monotonic_us,
        }
    }

    pub(crate) fn timestamp_at(self, wall_us: u64, monotonic_us: u64) -> u64 {
        let elapsed_us = monotonic_us.saturating_sub(self.monotonic_us);
        let elapsed_us = elapsed_us - elapsed_us / SLEW_DIVISOR;
        wall_us.max(self.last_us.saturating_add(elapsed_us))
    }

    /// Records an issued timestamp, so that later ones are never smaller.
    pub(crate) fn advance_to(&mut self, stamp_us: u64, monotonic_us: u64) {
        if stamp_us > self.last_us {
            *self = Self::new(stamp_us, monotonic_us);
        }
    }
}

/// Returns wall-clock microseconds since the Unix epoch. Unlike log timestamps, this value can go backwards.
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
    fn log_timestamps_keep_increasing_and_converge_to_wall_clock_after_it_is_set_back() {
        const HOUR_US: u64 = 3_600_000_000;
        let mut clock = LogClock::new(10 * HOUR_US, 0);
        let mut last_us = 0;
        // The wall clock steps back one hour, then one entry is written per minute for 200 hours.
        for minute in 1..12_000 {
            let monotonic_us = minute * HOUR_US / 60;
            let wall_us = 9 * HOUR_US + monotonic_us;
            let stamp_us = clock.timestamp_at(wall_us, monotonic_us);
            assert!(stamp_us > last_us, "log time must advance");
            if minute == 600 {
                assert_eq!(stamp_us, 10 * HOUR_US + 10 * HOUR_US / 100 * 99);
            }
            clock.advance_to(stamp_us, monotonic_us);
            last_us = stamp_us;
        }
        assert_eq!(
            last_us,
            9 * HOUR_US + 11_999 * HOUR_US / 60,
            "the clocks should have converged"
        );
    }

    #[test]
    fn log_time_follows_advancing_wall_clock() {
        let clock = LogClock::new(5, 5);
        assert_eq!(clock.timestamp_at(5, 5), 5);
        assert_eq!(clock.timestamp_at(1_000_005, 1_000_005), 1_000_005);
        assert_eq!(
            clock.timestamp_at(9_000_000, 5),
            9_000_000,
            "a forward step should apply immediately"
        );
    }
}
