//! Parser for month arguments: `2026-11`, `last`, `this`.

use cli_output::failure::Failure;
use platform_spec::{Date, Zone, parse_month};

/// A month argument, not yet resolved against the clock and time zone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MonthChoice {
    This,
    Last,
    /// The month that contains this date.
    Of(Date),
}

impl MonthChoice {
    pub fn date(self, zone: &Zone, now_us: u64) -> Date {
        let today = zone.date(now_us);
        match self {
            Self::This => today,
            Self::Last => zone.date(zone.month(today).0.saturating_sub(1)),
            Self::Of(date) => date,
        }
    }
}

pub fn choice(text: &str) -> Result<MonthChoice, Failure> {
    match text.trim() {
        "this" => Ok(MonthChoice::This),
        "last" => Ok(MonthChoice::Last),
        month => parse_month(month).map(MonthChoice::Of).ok_or_else(|| {
            Failure::usage(format!("`{text}` is not a month")).allowed("2026-11, last, this")
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parse::timestamp_us;

    #[test]
    fn resolves_months_and_dates_in_platform_time_zone() {
        let utc = |text| timestamp_us(text, 0, &Zone::default()).unwrap();
        let (spring, autumn) = (utc("2026-03-29T01:00"), utc("2026-10-25T01:00"));
        let berlin = Zone {
            name: "Europe/Berlin".to_owned(),
            offsets: vec![(0, 3600), (spring, 7200), (autumn, 3600)],
        };
        let new_year_us = utc("2026-12-31T23:30");
        let month = |text, zone| choice(text).unwrap().date(zone, new_year_us).month_text();
        assert_eq!(
            [month("this", &berlin), month("last", &berlin)],
            ["2027-01", "2026-12"]
        );
        assert!(choice("november").is_err());
        for (text, in_utc) in [
            ("2026-12", "2026-11-30T23:00"),
            ("2026-07-01", "2026-06-30T22:00"),
            ("2026-07-01 08:30 Europe/Berlin", "2026-07-01T06:30"),
            ("2026-07-01 UTC", "2026-07-01"),
            ("2026-07-01T08:30-04:00", "2026-07-01T12:30"),
            // Daylight saving time makes the first of these local times occur twice, and skips the second.
            ("2026-10-25T02:30", "2026-10-25T00:30"),
            ("2026-03-29T02:30", "2026-03-29T01:00"),
        ] {
            assert_eq!(
                timestamp_us(text, 0, &berlin).unwrap(),
                utc(in_utc),
                "{text}"
            );
        }
    }
}
