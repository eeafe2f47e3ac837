//! Cron evaluation in a schedule's time zone. Zone rules vary between releases, so only the leader evaluates them, and
//! the log stores the resulting times.

use coordinator_admission::Rejection;
use coordinator_core::schedules::MAX_PENDING_STARTS;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use platform_spec::Triggers;

/// A scheduled time counts as missed if it is noticed more than this late. A leader change takes less time.
const MISFIRE_THRESHOLD_US: u64 = 10_000_000;

/// A schedule's time zone, and its cron expression if it has one.
pub struct CronSchedule {
    zone: TimeZone,
    cron: Option<Cron>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct DueTimes {
    /// Missed occurrences, oldest first.
    pub missed_us: Vec<u64>,
    /// The latest scheduled time, if it was at most `MISFIRE_THRESHOLD_US` ago.
    pub on_time_us: Option<u64>,
}

impl CronSchedule {
    pub fn parse(triggers: &Triggers) -> Result<Self, Rejection> {
        let name = &triggers.time_zone;
        let zone = TimeZone::get(name).map_err(|_| {
            Rejection::invalid(format!("{name:?} is not a time zone"))
                .allowed("names such as Europe/Berlin, America/New_York or UTC")
        })?;
        let cron = triggers.cron.as_ref().map(|cron| {
            // As in Vixie cron: when the clocks change, `30 2,14 * * *` runs twice that day and `30 * * * *` every hour.
            let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
            parser.build().parse(&cron.expression).map_err(|error| {
                Rejection::invalid(format!(
                    "{:?} is not a cron expression: {error}",
                    cron.expression
                ))
                .allowed(
                    "minute, hour, day, month and weekday, as in \"30 2 * * mon-fri\"; or @daily",
                )
            })
        });
        Ok(Self {
            zone,
            cron: cron.transpose()?,
        })
    }

    fn zoned(&self, at_us: u64) -> Option<jiff::ZonedDateTime> {
        let at = Timestamp::from_second(i64::try_from(at_us / 1_000_000).ok()?).ok()?;
        Some(at.to_zoned_datetime(self.zone.clone()))
    }

    /// Formats a time in this zone as RFC 3339.
    pub fn local(&self, at_us: u64) -> String {
        let zoned = self.zoned(at_us);
        zoned.map_or_else(String::new, |at| {
            at.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
        })
    }

    /// Returns the times after `at_us` that match the cron expression.
    pub fn after(&self, at_us: u64) -> impl Iterator<Item = u64> {
        let next = |after: &jiff::ZonedDateTime| {
            self.cron.as_ref()?.find_next_occurrence(after, false).ok()
        };
        std::iter::successors(self.zoned(at_us), next)
            .skip(1)
            .map(|at| micros(&at))
    }

    /// Returns the scheduled times after `handled_us` and up to `now_us`; after a long outage, only the latest ones.
    pub fn due_times(&self, handled_us: u64, now_us: u64) -> DueTimes {
        if self
            .after(handled_us)
            .next()
            .is_none_or(|next_us| next_us > now_us)
        {
            return DueTimes::default();
        }
        let previous = |before: &jiff::ZonedDateTime| {
            self.cron
                .as_ref()?
                .find_previous_occurrence(before, false)
                .ok()
        };
        let times = std::iter::successors(self.zoned(now_us + 1_000_000), previous).skip(1);
        let times = times
            .map(|at| micros(&at))
            .take_while(|at_us| *at_us > handled_us);
        let mut missed_us: Vec<u64> = times.take(MAX_PENDING_STARTS).collect();
        missed_us.reverse();
        let on_time_us =
            missed_us.pop_if(|at_us| now_us.saturating_sub(*at_us) <= MISFIRE_THRESHOLD_US);
        DueTimes {
            missed_us,
            on_time_us,
        }
    }
}

fn micros(at: &jiff::ZonedDateTime) -> u64 {
    u64::try_from(at.timestamp().as_microsecond()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::{CronTrigger, Missed, Overlap};

    fn calendar(expression: &str, zone: &str) -> Result<CronSchedule, Rejection> {
        CronSchedule::parse(&Triggers {
            cron: Some(CronTrigger {
                expression: expression.to_owned(),
                missed: Missed::Once,
            }),
            data: None,
            alerts: Vec::new(),
            after_pipeline: None,
            time_zone: zone.to_owned(),
            overlap: Overlap::Refuse,
            most_failures: 3,
        })
    }

    fn at(text: &str) -> u64 {
        text.parse::<Timestamp>().unwrap().as_microsecond() as u64
    }

    #[test]
    fn dst_change_fires_fixed_times_once_and_keeps_intervals() {
        for (expression, zone, after, expected) in [
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2027-03-27T12:00Z",
                ["2027-03-28T03:00:00+02:00", "2027-03-29T02:30:00+02:00"],
            ),
            (
                "30 2 * * *",
                "Europe/Berlin",
                "2027-10-30T12:00Z",
                ["2027-10-31T02:30:00+02:00", "2027-11-01T02:30:00+01:00"],
            ),
            (
                "30 1,13 * * *",
                "America/New_York",
                "2027-11-07T04:00Z",
                ["2027-11-07T01:30:00-04:00", "2027-11-07T13:30:00-05:00"],
            ),
            (
                "30 * * * *",
                "Europe/Berlin",
                "2027-10-31T00:00Z",
                ["2027-10-31T02:30:00+02:00", "2027-10-31T02:30:00+01:00"],
            ),
            (
                "30 * * * *",
                "Europe/Berlin",
                "2027-03-28T00:00Z",
                ["2027-03-28T01:30:00+01:00", "2027-03-28T03:30:00+02:00"],
            ),
            (
                "15 2 * * *",
                "Australia/Lord_Howe",
                "2027-10-02T00:00Z",
                ["2027-10-03T02:30:00+11:00", "2027-10-04T02:15:00+11:00"],
            ),
        ] {
            let calendar = calendar(expression, zone).unwrap();
            let times: Vec<u64> = calendar.after(at(after)).take(2).collect();
            let local: Vec<String> = times.iter().map(|at_us| calendar.local(*at_us)).collect();
            assert_eq!(local, expected, "{expression}");
            // Polling every ten minutes and polling once at the end must find the same times.
            for interval_us in [600_000_000, times[1] - at(after)] {
                let (mut handled_us, mut found) = (at(after), Vec::new());
                let polls = (at(after)..times[1]).step_by(interval_us as usize);
                for now_us in polls.chain([times[1]]) {
                    let due_times = calendar.due_times(handled_us, now_us);
                    found.extend(due_times.missed_us.into_iter().chain(due_times.on_time_us));
                    handled_us = found.last().copied().unwrap_or(handled_us);
                }
                assert_eq!(
                    found, times,
                    "{expression} in {zone}, every {interval_us} us"
                );
            }
        }
    }

    #[test]
    fn scheduled_times_noticed_too_late_count_as_missed() {
        let hourly = calendar("@hourly", "UTC").unwrap();
        let [one, two] = ["2027-01-01T01:00Z", "2027-01-01T02:00Z"].map(at);
        for (now_us, missed_us, on_time_us) in [
            (one - 1, vec![], None),
            (one, vec![], Some(one)),
            (one + MISFIRE_THRESHOLD_US + 1, vec![one], None),
            (two + 1, vec![one], Some(two)),
        ] {
            assert_eq!(
                hourly.due_times(one - 2, now_us),
                DueTimes {
                    missed_us,
                    on_time_us
                }
            );
        }
        let after_years = hourly
            .due_times(at("2020-01-01T00:00Z"), two + 60_000_000)
            .missed_us;
        assert_eq!(
            (after_years.len(), after_years.last()),
            (MAX_PENDING_STARTS, Some(&two))
        );
    }

    #[test]
    fn rejects_invalid_zones_and_expressions() {
        for (expression, zone) in [
            ("0 2 * * *", "Mars/Olympus"),
            ("0 25 * * *", "UTC"),
            ("nightly", "UTC"),
            ("", "UTC"),
        ] {
            assert!(calendar(expression, zone).is_err(), "{expression} {zone}");
        }
        assert_eq!(calendar("0 0 30 2 *", "UTC").unwrap().after(0).next(), None);
    }
}
