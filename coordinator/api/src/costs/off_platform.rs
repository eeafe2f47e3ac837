//! Validates and throttles agents' reports of off-platform GPU usage before they are written to the log.
//!
//! Agents report every few seconds, with counters that accumulate from the start of the hour.

use platform_proto::agent::{OffPlatformUse, Telemetry};
use platform_spec::{NodeName, OffPlatformRow};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Minimum time between Raft log writes for the same GPU usage counter. A new counter is written immediately.
const RECORD_INTERVAL: Duration = Duration::from_secs(300);
/// Maximum usage counters accepted per report. A report spans two hours, and agents stay below this limit.
const MAX_COUNTERS: usize = 500;
/// Sanity limit on one counter: 1,024 GPUs for a full hour.
const MAX_GPU_US: u64 = 1_024 * HOUR_US;
/// Length of the buckets in which agents count usage.
pub const HOUR_US: u64 = 3_600 * 1_000_000;
const MAX_CLOCK_SKEW_US: u64 = 24 * HOUR_US;
/// Maximum length of a user or command name. The kernel's own limits are lower.
const MAX_NAME_BYTES: usize = 64;

/// The last recorded GPU time and write time per (hour, user, command), for one agent session.
#[derive(Debug, Default)]
pub struct UsageThrottle(BTreeMap<(u64, String, String), (u64, Instant)>);

impl UsageThrottle {
    /// Returns the off-platform GPU usage that is due to be written to the Raft log, and marks it as recorded.
    pub fn due_rows(
        &mut self,
        node: &NodeName,
        telemetry: &Telemetry,
        now_us: u64,
        now: Instant,
    ) -> Vec<OffPlatformRow> {
        let before = std::mem::take(&mut self.0);
        let mut due_rows = Vec::new();
        for usage in telemetry.off_platform.iter().take(MAX_COUNTERS) {
            let OffPlatformUse {
                hour_us,
                operating_system_user,
                command,
                gpu_us,
            } = usage;
            let is_valid_hour =
                hour_us % HOUR_US == 0 && hour_us.abs_diff(now_us) <= MAX_CLOCK_SKEW_US;
            if !is_valid_hour {
                continue;
            }
            let gpu_us = gpu_us.min(&MAX_GPU_US);
            let (user, command) = (truncate_name(operating_system_user), truncate_name(command));
            let key = (*hour_us, user.clone(), command.clone());
            let known = before.get(&key).filter(|(recorded_us, at)| {
                recorded_us >= gpu_us || now.saturating_duration_since(*at) < RECORD_INTERVAL
            });
            self.0.insert(key, known.copied().unwrap_or((*gpu_us, now)));
            if known.is_none() {
                due_rows.push(OffPlatformRow {
                    node: node.clone(),
                    counted_since_us: telemetry.off_platform_since_us,
                    hour_us: *hour_us,
                    user,
                    command,
                    gpu_us: *gpu_us,
                });
            }
        }
        due_rows
    }
}

fn truncate_name(name: &str) -> String {
    name[..name.floor_char_boundary(MAX_NAME_BYTES)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: u64 = 500_000 * HOUR_US + 7;

    fn telemetry_with(counts: &[(u64, &str, u64)]) -> Telemetry {
        let count = |(hour, user, gpu_us): &(u64, &str, u64)| OffPlatformUse {
            hour_us: hour * HOUR_US,
            operating_system_user: (*user).to_owned(),
            command: "ü".repeat(99),
            gpu_us: *gpu_us,
        };
        Telemetry {
            off_platform: counts.iter().map(count).collect(),
            off_platform_since_us: 3,
            ..Telemetry::default()
        }
    }

    #[test]
    fn new_gpu_usage_is_recorded_immediately_but_updates_are_rate_limited() {
        let node = NodeName::new("rig").unwrap();
        let mut throttle = UsageThrottle::default();
        let start = Instant::now();
        let mut due_rows = |after_s, counts: &[(u64, &str, u64)]| {
            let now = start + Duration::from_secs(after_s);
            let due_rows = throttle
                .due_rows(&node, &telemetry_with(counts), NOW_US, now)
                .into_iter();
            due_rows
                .map(|row| (row.hour_us / HOUR_US, row.user, row.gpu_us))
                .collect::<Vec<_>>()
        };
        let (this, next) = (500_000, 500_001);
        let ben = |hour, gpu_us| (hour, "ben".to_owned(), gpu_us);
        assert_eq!(due_rows(0, &[(this, "ben", 5)]), [ben(this, 5)]);
        assert_eq!(due_rows(10, &[(this, "ben", 15)]), []);
        assert_eq!(
            due_rows(20, &[(this, "ben", 25), (this, "eve", 1)]),
            [(this, "eve".to_owned(), 1)]
        );
        assert_eq!(
            due_rows(301, &[(this, "ben", 300), (next, "ben", 2)]),
            [ben(this, 300), ben(next, 2)]
        );
        assert_eq!(
            due_rows(900, &[(this, "ben", 300)]),
            [],
            "an unchanged counter must not be recorded again"
        );
    }

    #[test]
    fn drops_or_clamps_implausible_usage() {
        let node = NodeName::new("rig").unwrap();
        let counts = [(500_000, "ben", u64::MAX), (9, "ben", 1)];
        let mut telemetry = telemetry_with(&counts);
        telemetry.off_platform[1].hour_us = NOW_US;
        let now = Instant::now();
        let rows = UsageThrottle::default().due_rows(&node, &telemetry, NOW_US, now);
        assert_eq!(rows.len(), 1, "{rows:?}");
        assert_eq!((rows[0].gpu_us, rows[0].command.len()), (MAX_GPU_US, 64));
        assert_eq!(rows[0].counted_since_us, 3);
        let ancient = telemetry_with(&counts[1..]);
        assert_eq!(
            UsageThrottle::default().due_rows(&node, &ancient, NOW_US, now),
            []
        );
    }
}
