//! The times of a schedule in its time zone. The rules of zones change with releases, so only the leader reads them, and
//! the log has the resulting times.

use coordinator_admission::Refusal;
use coordinator_core::schedules::MOST_DUE;
use croner::Cron;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::Timestamp;
use jiff::tz::TimeZone;
use platform_spec::Triggers;

/// A time that is seen later than this was missed. A change of leader takes less.
const PUNCTUAL_US: u64 = 10_000_000;

/// A schedule's time zone, and its cron expression if it has one.
pub struct Calendar {
    zone: TimeZone,
    cron: Option<Cron>,
}

/// Times that have come.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Passed {
    /// Those that were missed, oldest first.
    pub missed_us: Vec<u64>,
    /// The one that has just come.
    pub punctual_us: Option<u64>,
}

impl Calendar {
    /// Reads zone and expression.
    pub fn of(triggers: &Triggers) -> Result<Self, Refusal> {
        let name = &triggers.time_zone;
        let zone = TimeZone::get(name).map_err(|_| {
            Refusal::invalid(format!("{name:?} is not a time zone"))
                .allowed("names such as Europe/Berlin, America/New_York or UTC")
        })?;
        let cron = triggers.cron.as_ref().map(|cron| {
            // As in Vixie cron: when the clocks change, `30 2,14 * * *` runs twice that day and `30 * * * *` every hour.
            let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard);
            parser.build().parse(&cron.expression).map_err(|error| {
                Refusal::invalid(format!(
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

    /// A time in this zone, as RFC 3339.
    pub fn local(&self, at_us: u64) -> String {
        let zoned = self.zoned(at_us);
        zoned.map_or_else(String::new, |at| {
            at.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string()
        })
    }

    /// The times after this one.
    pub fn after(&self, at_us: u64) -> impl Iterator<Item = u64> {
        let next = |after: &jiff::ZonedDateTime| {
            self.cron.as_ref()?.find_next_occurrence(after, false).ok()
        };
        std::iter::successors(self.zoned(at_us), next)
            .skip(1)
            .map(|at| micros(&at))
    }

    /// The times after `handled_us` that have come. Of a long outage only the latest ones count.
    pub fn passed(&self, handled_us: u64, now_us: u64) -> Passed {
        if self
            .after(handled_us)
            .next()
            .is_none_or(|next_us| next_us > now_us)
        {
            return Passed::default();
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
        let mut missed_us: Vec<u64> = times.take(MOST_DUE).collect();
        missed_us.reverse();
        let punctual_us = missed_us.pop_if(|at_us| now_us.saturating_sub(*at_us) <= PUNCTUAL_US);
        Passed {
            missed_us,
            punctual_us,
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

    fn calendar(expression: &str, zone: &str) -> Result<Calendar, Refusal> {
        Calendar::of(&Triggers {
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
    fn a_fixed_time_comes_once_and_an_interval_stays_regular_when_the_clocks_change() {
        for (expression, zone, after, wanted) in [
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
            assert_eq!(local, wanted, "{expression}");
            // A leader that looks every ten minutes, or only afterwards, finds the same times.
            for every_us in [600_000_000, times[1] - at(after)] {
                let (mut handled_us, mut found) = (at(after), Vec::new());
                let looks = (at(after)..times[1]).step_by(every_us as usize);
                for now_us in looks.chain([times[1]]) {
                    let passed = calendar.passed(handled_us, now_us);
                    found.extend(passed.missed_us.into_iter().chain(passed.punctual_us));
                    handled_us = found.last().copied().unwrap_or(handled_us);
                }
                assert_eq!(found, times, "{expression} in {zone}, every {every_us} us");
            }
        }
    }

    #[test]
    fn times_are_missed_unless_they_have_just_come() {
        let hourly = calendar("@hourly", "UTC").unwrap();
        let [one, two] = ["2027-01-01T01:00Z", "2027-01-01T02:00Z"].map(at);
        for (now_us, missed_us, punctual_us) in [
            (one - 1, vec![], None),
            (one, vec![], Some(one)),
            (one + PUNCTUAL_US + 1, vec![one], None),
            (two + 1, vec![one], Some(two)),
        ] {
            assert_eq!(
                hourly.passed(one - 2, now_us),
                Passed {
                    missed_us,
                    punctual_us
                }
            );
        }
        let after_years = hourly
            .passed(at("2020-01-01T00:00Z"), two + 60_000_000)
            .missed_us;
        assert_eq!(
            (after_years.len(), after_years.last()),
            (MOST_DUE, Some(&two))
        );
    }

    #[test]
    fn wrong_zones_and_expressions_are_refused() {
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
