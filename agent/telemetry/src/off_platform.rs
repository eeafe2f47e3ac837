//! How long processes that are no run of the platform have held our devices: in all for Prometheus, and by the hour
//! for the books.
//!
//! Pure. The coordinator hears of the hour that runs and of the one before, each time as far as it is counted: whoever
//! leads next has missed nothing, and hearing it twice changes nothing.

use super::Sample;
use std::collections::BTreeMap;

const HOUR_US: u64 = 3_600 * 1_000_000;
/// Between two samples that far apart, as after a driver that hung, nothing is known of the rest.
const LONGEST_SECONDS: f64 = 10.0;
/// Users and commands told apart, of an hour and in all: a name costs a process nothing.
const MOST_KINDS: usize = 200;
const OTHERS: &str = "(others)";

/// Operating-system user and command.
pub(crate) type Kind = (String, String);

/// What was counted.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct OffPlatform {
    /// When the count began; 0: it has not.
    since_us: u64,
    /// Device-seconds since then.
    total: BTreeMap<Kind, f64>,
    /// Device-seconds by the beginning of the hour.
    hours: BTreeMap<u64, BTreeMap<Kind, f64>>,
}

impl OffPlatform {
    /// Counts the time since the last sample. A device with several such processes is shared among them: nobody
    /// can use more devices than there are.
    pub fn add(&mut self, sample: &Sample, seconds: f64, now_us: u64) {
        if self.since_us == 0 {
            self.since_us = now_us;
        }
        let hour_us = now_us - now_us % HOUR_US;
        self.hours
            .retain(|known, _| known.abs_diff(hour_us) <= HOUR_US);
        let computing = || sample.foreign.iter().filter(|one| one.is_computing);
        for one in computing() {
            let sharing = computing().filter(|other| other.device == one.device);
            let seconds = seconds.min(LONGEST_SECONDS) / sharing.count() as f64;
            let kind = (one.operating_system_user.clone(), one.command.clone());
            let hour = self.hours.entry(hour_us).or_default();
            for count in [&mut self.total, hour] {
                let is_known = count.len() < MOST_KINDS || count.contains_key(&kind);
                let kind = if is_known {
                    kind.clone()
                } else {
                    (OTHERS.to_owned(), OTHERS.to_owned())
                };
                *count.entry(kind).or_default() += seconds;
            }
        }
    }

    /// Device-seconds in all.
    pub fn total(&self) -> impl Iterator<Item = (&Kind, f64)> {
        self.total.iter().map(|(kind, seconds)| (kind, *seconds))
    }

    /// When the count began.
    pub fn since_us(&self) -> u64 {
        self.since_us
    }

    /// Device-microseconds by the beginning of the hour.
    pub fn hours(&self) -> impl Iterator<Item = (u64, &Kind, u64)> {
        self.hours.iter().flat_map(|(hour_us, kinds)| {
            let kinds = kinds.iter();
            kinds.map(|(kind, seconds)| (*hour_us, kind, (seconds * 1e6) as u64))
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
            is_of_own_user: false,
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
    fn a_device_counts_once_however_many_share_it() {
        let sample = used(&[
            ("GPU-1", "ada", "python3"),
            ("GPU-1", "ben", "python3"),
            ("GPU-2", "ada", "python3"),
        ]);
        let mut count = OffPlatform::default();
        count.add(&sample, 1.0, 7);
        count.add(&sample, 1.0, 8);
        let key = |user: &str| (user.to_owned(), "python3".to_owned());
        let (ada, ben) = (key("ada"), key("ben"));
        let total: Vec<_> = count.total().collect();
        assert_eq!(total, [(&ada, 3.0), (&ben, 1.0)]);
        assert_eq!(count.since_us(), 7);
    }

    #[test]
    fn the_hour_before_is_told_for_one_more_and_time_that_nobody_saw_is_not_counted() {
        let sample = used(&[("GPU-1", "ada", "python3")]);
        let mut count = OffPlatform::default();
        let hours = |count: &OffPlatform| -> Vec<_> {
            let hours = count.hours();
            hours.map(|(hour, _, gpu_us)| (hour, gpu_us)).collect()
        };
        count.add(&sample, 2.5, HOUR_US + 5);
        count.add(&sample, 900.0, 2 * HOUR_US);
        let before = (HOUR_US, 2_500_000);
        assert_eq!(hours(&count), [before, (2 * HOUR_US, 10_000_000)]);
        count.add(&Sample::default(), 1.0, 3 * HOUR_US);
        assert_eq!(hours(&count), [(2 * HOUR_US, 10_000_000)]);
        // A clock that was set a year ahead and back leaves nothing behind.
        count.add(&sample, 1.0, 9_000 * HOUR_US);
        count.add(&sample, 1.0, 3 * HOUR_US);
        assert_eq!(hours(&count), [(3 * HOUR_US, 1_000_000)]);
    }

    #[test]
    fn a_program_that_always_has_another_name_fills_no_memory() {
        let mut count = OffPlatform::default();
        for number in 0..MOST_KINDS + 50 {
            count.add(&used(&[("GPU-1", "eve", &number.to_string())]), 1.0, 1);
        }
        assert_eq!(count.hours().count(), MOST_KINDS + 1);
        let others = (OTHERS.to_owned(), OTHERS.to_owned());
        assert_eq!(count.total().next(), Some((&others, 50.0)));
    }
}
