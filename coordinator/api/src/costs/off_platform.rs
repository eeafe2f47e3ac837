//! What of an agent's count of off-platform use is worth a place in the log.
//!
//! Pure. An agent tells its count every few seconds, each time from the beginning of the hour.

use platform_proto::agent::{OffPlatformUse, Telemetry};
use platform_spec::{NodeName, OffPlatformRow};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How often a count that grows goes to the books; a new one does at once.
const KEEP_EVERY: Duration = Duration::from_secs(300);
/// Counts of one node, of two hours: more than an agent tells apart.
const MOST_COUNTS: usize = 500;
/// No node has so many devices.
const MOST_GPU_US: u64 = 1_024 * HOUR_US;
/// By so long agents count.
pub const HOUR_US: u64 = 3_600 * 1_000_000;
/// A node's clock may be that far from this one's.
const MOST_APART_US: u64 = 24 * HOUR_US;
/// Of a name. The kernel's own are shorter.
const LONGEST_NAME: usize = 64;

/// What of an agent's session is in the books: by hour, user and command, how much, and since when.
#[derive(Debug, Default)]
pub struct Booked(BTreeMap<(u64, String, String), (u64, Instant)>);

impl Booked {
    /// What is to be kept of this message; it counts as booked from now on.
    pub fn news(
        &mut self,
        node: &NodeName,
        telemetry: &Telemetry,
        now_us: u64,
        now: Instant,
    ) -> Vec<OffPlatformRow> {
        let before = std::mem::take(&mut self.0);
        let mut news = Vec::new();
        for told in telemetry.off_platform.iter().take(MOST_COUNTS) {
            let OffPlatformUse {
                hour_us,
                operating_system_user,
                command,
                gpu_us,
            } = told;
            let is_hour = hour_us % HOUR_US == 0 && hour_us.abs_diff(now_us) <= MOST_APART_US;
            if !is_hour {
                continue;
            }
            let gpu_us = gpu_us.min(&MOST_GPU_US);
            let (user, command) = (shortened(operating_system_user), shortened(command));
            let key = (*hour_us, user.clone(), command.clone());
            let known = before.get(&key).filter(|(booked_us, at)| {
                booked_us >= gpu_us || now.saturating_duration_since(*at) < KEEP_EVERY
            });
            self.0.insert(key, known.copied().unwrap_or((*gpu_us, now)));
            if known.is_none() {
                news.push(OffPlatformRow {
                    node: node.clone(),
                    counted_since_us: telemetry.off_platform_since_us,
                    hour_us: *hour_us,
                    user,
                    command,
                    gpu_us: *gpu_us,
                });
            }
        }
        news
    }
}

fn shortened(name: &str) -> String {
    name[..name.floor_char_boundary(LONGEST_NAME)].to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_US: u64 = 500_000 * HOUR_US + 7;

    fn told(counts: &[(u64, &str, u64)]) -> Telemetry {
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
    fn a_count_is_booked_when_it_is_new_and_then_every_few_minutes_while_it_grows() {
        let node = NodeName::new("rig").unwrap();
        let mut booked = Booked::default();
        let start = Instant::now();
        let mut news = |after_s, counts: &[(u64, &str, u64)]| {
            let now = start + Duration::from_secs(after_s);
            let news = booked.news(&node, &told(counts), NOW_US, now).into_iter();
            news.map(|row| (row.hour_us / HOUR_US, row.user, row.gpu_us))
                .collect::<Vec<_>>()
        };
        let (this, next) = (500_000, 500_001);
        let ben = |hour, gpu_us| (hour, "ben".to_owned(), gpu_us);
        assert_eq!(news(0, &[(this, "ben", 5)]), [ben(this, 5)]);
        assert_eq!(news(10, &[(this, "ben", 15)]), []);
        assert_eq!(
            news(20, &[(this, "ben", 25), (this, "eve", 1)]),
            [(this, "eve".to_owned(), 1)]
        );
        assert_eq!(
            news(301, &[(this, "ben", 300), (next, "ben", 2)]),
            [ben(this, 300), ben(next, 2)]
        );
        assert_eq!(news(900, &[(this, "ben", 300)]), [], "it stands still");
    }

    #[test]
    fn what_no_honest_agent_would_tell_stays_out_of_the_books() {
        let node = NodeName::new("rig").unwrap();
        let counts = [(500_000, "ben", u64::MAX), (9, "ben", 1)];
        let mut telemetry = told(&counts);
        telemetry.off_platform[1].hour_us = NOW_US;
        let now = Instant::now();
        let rows = Booked::default().news(&node, &telemetry, NOW_US, now);
        assert_eq!(rows.len(), 1, "{rows:?}");
        assert_eq!((rows[0].gpu_us, rows[0].command.len()), (MOST_GPU_US, 64));
        assert_eq!(rows[0].counted_since_us, 3);
        let ancient = told(&counts[1..]);
        assert_eq!(Booked::default().news(&node, &ancient, NOW_US, now), []);
    }
}
