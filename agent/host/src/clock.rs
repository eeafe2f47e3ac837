//! The agent's single source of clock readings.

use agent_core::Now;
use rustix::time::{ClockId, clock_gettime};
use std::time::SystemTime;

/// Reads CLOCK_BOOTTIME and the wall clock.
pub fn now() -> Now {
    let boottime = clock_gettime(ClockId::Boottime);
    Now {
        boottime_us: u64::try_from(boottime.tv_sec).unwrap_or(0) * 1_000_000
            + u64::try_from(boottime.tv_nsec).unwrap_or(0) / 1_000,
        wall_us: SystemTime::now()
            .duration_since(SystemTime::UNIX_EPOCH)
            .map_or(0, |since| {
                u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
            }),
    }
}

/// Derives CLOCK_BOOTTIME for a past wall-clock time, assuming that the wall clock has not jumped since.
pub fn at(wall_us: u64) -> Now {
    let now = now();
    let ago_us = now.wall_us.saturating_sub(wall_us);
    Now {
        boottime_us: now.boottime_us.saturating_sub(ago_us),
        wall_us: wall_us.min(now.wall_us),
    }
}
