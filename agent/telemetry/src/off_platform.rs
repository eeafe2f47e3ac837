//! Accounts for GPU time used by processes outside the platform: as a total for Prometheus, and hourly for the ledger.
//!
//! Each report has the cumulative values of the current and previous hour, so reports are idempotent and a new leader
//! misses nothing.

use super::Sample;
use std::collections::BTreeMap;

const HOUR_US: u64 = 3_600 * 1_000_000;
/// Maximum time counted per sample. Usage during a longer gap, e.g. a driver hang, is unknown.
const MAX_SAMPLE_GAP_SECONDS: f64 = 10.0;
/// Maximum number of (user, command) pairs tracked. Processes choose their names, so there could be any number.
const MAX_USAGE_KEYS: usize = 200;
const OTHERS: &str = "(others)";

/// Operating-system user and command.
pub(crate) type UsageKey = (String, String);

#[derive(Debug, Clone, Default, PartialEq)]
pub struct OffPlatformUsage {
    /// Time at which usage tracking began, or 0 before the first sample.
    since_us: u64,
    /// GPU-seconds since `since_us`.
    total: BTreeMap<UsageKey, f64>,
    /// GPU-seconds, keyed by the start of the hour.
    hours: BTreeMap<u64, BTreeMap<UsageKey, f64>>,
}

impl OffPlatformUsage {
    /// Adds `seconds` of GPU time for the sample's non-platform processes. Those sharing a device split it equally.
    pub fn add(&mut self, sample: &Sample, seconds: f64, now_us: u64) {
        if self.since_us == 0 {
            self.since_us = now_us;
        }
        let hour_us = now_us - now_us % HOUR_US;
        self.hours
            .retain(|known, _| known.abs_diff(hour_us) <= HOUR_US);
        let computing = || sample.foreign.iter().filter(|process| process.is_computing);
        for process in computing() {
            let sharing = computing().filter(|other| other.device == process.device);
            let seconds = seconds.min(MAX_SAMPLE_GAP_SECONDS) / sharing.count() as f64;
            let key = (
                process.operating_system_user.clone(),
                process.command.clone(),
            );
            let hour = self.hours.entry(hour_us).or_default();
            for count in [&mut self.total, hour] {
                let is_known = count.len() < MAX_USAGE_KEYS || count.contains_key(&key);
                let key = if is_known {
                    key.clone()
                } else {
                    (OTHERS.to_owned(), OTHERS.to_owned())
                };
                *count.entry(key).or_default() += seconds;
            }
        }
    }

    /// Returns the total GPU-seconds by user and command.
    pub fn total(&self) -> impl Iterator<Item = (&UsageKey, f64)> {
        self.total.iter().map(|(key, seconds)| (key, *seconds))
    }

    pub fn since_us(&self) -> u64 {
        self.since_us
    }

    /// Returns (start of hour, user and command, GPU-microseconds) entries.
    pub fn hours(&self) -> impl Iterator<Item = (u64, &UsageKey, u64)> {
        self.hours.iter().flat_map(|(hour_us, usage)| {
            let usage = usage.iter();
            usage.map(|(key, seconds)| (*hour_us, key, (seconds * 1e6) as u64))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ForeignProcess;

    fn used(by: &[(&str, &str, &str)]) -> Sample {
        let process = |(device, user, command): &(&str, &str, &str)| ForeignProcess {
            device: (*device).to_owned(),
            process: 7,
            operating_system_user: (*user).to_owned(),
            is_agent_user: false,
            command: (*command).to_owned(),
            memory_mib: Some(0),
            is_computing: true,
        };
        Sample {
            foreign: by.iter().map(process).collect(),
            ..Sample::default()
        }
    }

    #[test]
    fn shared_device_time_is_split_between_processes() {
        let sample = used(&[
            ("GPU-1", "ada", "python3"),
            ("GPU-1", "ben", "python3"),
            ("GPU-2", "ada", "python3"),
        ]);
        let mut count = OffPlatformUsage::default();
        count.add(&sample, 1.0, 7);
        count.add(&sample, 1.0, 8);
        let key = |user: &str| (user.to_owned(), "python3".to_owned());
        let (ada, ben) = (key("ada"), key("ben"));
        let total: Vec<_> = count.total().collect();
        assert_eq!(total, [(&ada, 3.0), (&ben, 1.0)]);
        assert_eq!(count.since_us(), 7);
    }

    #[test]
    fn keeps_usage_of_previous_hour_and_limits_time_counted_per_sample() {
        let sample = used(&[("GPU-1", "ada", "python3")]);
        let mut count = OffPlatformUsage::default();
        let hours = |count: &OffPlatformUsage| -> Vec<_> {
            let hours = count.hours();
            hours.map(|(hour, _, gpu_us)| (hour, gpu_us)).collect()
        };
        count.add(&sample, 2.5, HOUR_US + 5);
        count.add(&sample, 900.0, 2 * HOUR_US);
        let before = (HOUR_US, 2_500_000);
        assert_eq!(hours(&count), [before, (2 * HOUR_US, 10_000_000)]);
        count.add(&Sample::default(), 1.0, 3 * HOUR_US);
        assert_eq!(hours(&count), [(2 * HOUR_US, 10_000_000)]);
        // The clock jumps a year ahead and then back, which must leave no stale hourly entries.
        count.add(&sample, 1.0, 9_000 * HOUR_US);
        count.add(&sample, 1.0, 3 * HOUR_US);
        assert_eq!(hours(&count), [(3 * HOUR_US, 1_000_000)]);
    }

    #[test]
    fn limits_number_of_distinct_commands() {
        let mut count = OffPlatformUsage::default();
        for number in 0..MAX_USAGE_KEYS + 50 {
            count.add(&used(&[("GPU-1", "eve", &number.to_string())]), 1.0, 1);
        }
        assert_eq!(count.hours().count(), MAX_USAGE_KEYS + 1);
        let others = (OTHERS.to_owned(), OTHERS.to_owned());
        assert_eq!(count.total().next(), Some((&others, 50.0)));
    }
}
