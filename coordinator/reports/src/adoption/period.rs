//! Weeks and quarters in the platform's time zone. Weeks are those of ISO 8601: they start on Monday.

use jiff::civil::{Date, ISOWeekDate, Weekday};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use std::ops::Range;

/// A person counts as active if they used the platform within this many weeks.
const RECENT_WEEKS: i64 = 4;
const TREND_WEEKS: i64 = 12;
/// Earliest year of a report, which keeps all arithmetic on dates in range.
const MIN_YEAR: i16 = 2000;

/// Returns the date of a timestamp in `zone`.
pub fn date_of(at_us: u64, zone: &TimeZone) -> Date {
    let at = i64::try_from(at_us).ok();
    let at = at.and_then(|us| Timestamp::from_microsecond(us).ok());
    zone.to_datetime(at.unwrap_or(Timestamp::MAX)).date()
}

/// Returns the start of `day` in Unix microseconds, or 0 for a day before 1970.
pub fn start_us(day: Date, zone: &TimeZone) -> u64 {
    match day.to_zoned_datetime(zone.clone()) {
        Ok(start) => u64::try_from(start.timestamp().as_microsecond()).unwrap_or(0),
        Err(_) if day.year() < 0 => 0,
        Err(_) => u64::MAX,
    }
}

fn monday_of(day: Date) -> Date {
    day.saturating_sub(i64::from(day.weekday().to_monday_zero_offset()).days())
}

/// An invalid or future report period.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeriodError {
    pub message: String,
    pub allowed: &'static str,
}

/// A week or a calendar quarter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    first: Date,
    /// The day after the period's last day. A quarter in progress ends with the current week.
    end: Date,
    is_quarter: bool,
    zone: TimeZone,
}

impl Period {
    /// Returns the week that contains `at_us`.
    pub fn week_at(at_us: u64, zone: &TimeZone) -> Self {
        Self::week_of(date_of(at_us, zone), zone)
    }

    fn week_of(day: Date, zone: &TimeZone) -> Self {
        let first = monday_of(day);
        Self {
            first,
            end: first.saturating_add(1.week()),
            is_quarter: false,
            zone: zone.clone(),
        }
    }

    fn quarter_of(day: Date, zone: &TimeZone) -> Self {
        let into_quarter = i64::from((day.month() - 1) % 3).months();
        let first = day.first_of_month().saturating_sub(into_quarter);
        Self {
            first,
            end: first.saturating_add(3.months()),
            is_quarter: true,
            zone: zone.clone(),
        }
    }

    /// Parses `2026-W51`, a date within the week, `this` or `last`.
    pub fn week(text: &str, now_us: u64, zone: &TimeZone) -> Result<Self, PeriodError> {
        const ALLOWED: &str =
            "a current or past week: 2026-W51, a date such as 2026-12-16, 'this' or 'last'";
        let numbered = |text: &str| {
            let (year, week) = text.split_once('w')?;
            let year = year.trim_end_matches('-').parse().ok()?;
            let week = ISOWeekDate::new(year, week.parse().ok()?, Weekday::Monday);
            Some(week.ok()?.date())
        };
        let today = date_of(now_us, zone);
        Self::parse(text, today, numbered, |day| Self::week_of(day, zone)).ok_or_else(|| {
            PeriodError {
                message: format!("invalid or future week {text:?}"),
                allowed: ALLOWED,
            }
        })
    }

    /// Parses `2026-Q4`, a date within the quarter, `this` or `last`.
    pub fn quarter(text: &str, now_us: u64, zone: &TimeZone) -> Result<Self, PeriodError> {
        const ALLOWED: &str =
            "a current or past quarter: 2026-Q4, a date such as 2026-12-16, 'this' or 'last'";
        let numbered = |text: &str| {
            let (year, quarter) = text.split_once('q')?;
            let year = year.trim_end_matches('-').parse().ok()?;
            let last_month = quarter.parse::<i8>().ok()?.checked_mul(3)?;
            Date::new(year, last_month, 1).ok()
        };
        let today = date_of(now_us, zone);
        let parsed = Self::parse(text, today, numbered, |day| Self::quarter_of(day, zone));
        let mut quarter = parsed.ok_or_else(|| PeriodError {
            message: format!("invalid or future quarter {text:?}"),
            allowed: ALLOWED,
        })?;
        quarter.end = quarter.end.min(Self::week_of(today, zone).end);
        Ok(quarter)
    }

    fn parse(
        text: &str,
        today: Date,
        numbered: impl Fn(&str) -> Option<Date>,
        period_of: impl Fn(Date) -> Self,
    ) -> Option<Self> {
        let period = match text.trim().to_ascii_lowercase().as_str() {
            "this" => period_of(today),
            "last" => period_of(today).previous(),
            text => {
                let day = numbered(text).or_else(|| text.parse().ok());
                period_of(day.filter(|day| day.year() >= MIN_YEAR)?)
            }
        };
        (period.first <= today).then_some(period)
    }

    pub fn previous(&self) -> Self {
        let day = self.first.saturating_sub(1.day());
        match self.is_quarter {
            true => Self::quarter_of(day, &self.zone),
            false => Self::week_of(day, &self.zone),
        }
    }

    /// Returns a label such as `2026-W51` or `2026-Q4`.
    pub fn label(&self) -> String {
        if self.is_quarter {
            return format!("{}-Q{}", self.first.year(), (self.first.month() + 2) / 3);
        }
        let week = self.first.iso_week_date();
        format!("{}-W{:02}", week.year(), week.week())
    }

    pub fn is_quarter(&self) -> bool {
        self.is_quarter
    }

    pub fn zone(&self) -> &TimeZone {
        &self.zone
    }

    /// Returns the period's time range, in Unix microseconds.
    pub fn range(&self) -> Range<u64> {
        self.since(self.first)
    }

    /// Returns the four weeks up to the end of the period.
    pub fn recent(&self) -> Range<u64> {
        self.since(self.end.saturating_sub(RECENT_WEEKS.weeks()))
    }

    pub(super) fn last_week(&self) -> Range<u64> {
        self.since(self.end.saturating_sub(1.week()))
    }

    pub(super) fn weeks(&self) -> Vec<Self> {
        self.weeks_since(self.first)
    }

    /// Returns the weeks shown in the trend, oldest first.
    pub(super) fn trend(&self) -> Vec<Self> {
        self.weeks_since(self.first.min(self.end.saturating_sub(TREND_WEEKS.weeks())))
    }

    fn weeks_since(&self, day: Date) -> Vec<Self> {
        let mondays = monday_of(day).series(1.week());
        let mondays = mondays.take_while(|monday| *monday < self.end);
        mondays.map(|day| Self::week_of(day, &self.zone)).collect()
    }

    fn since(&self, day: Date) -> Range<u64> {
        start_us(day, &self.zone)..start_us(self.end, &self.zone)
    }
}

#[cfg(test)]
mod tests {
    use super::super::HOUR_US;
    use super::*;

    fn berlin() -> TimeZone {
        TimeZone::get("Europe/Berlin").unwrap()
    }

    fn us(time: &str) -> u64 {
        time.parse::<Timestamp>().unwrap().as_microsecond() as u64
    }

    #[test]
    fn parses_weeks_and_quarters_in_platform_time_zone() {
        // At this instant it is Monday in Berlin but still Sunday in UTC.
        let now_us = us("2027-01-03T23:30Z");
        let week = |text| Period::week(text, now_us, &berlin()).map(|week| week.label());
        for (text, label) in [
            ("this", "2027-W01"),
            ("last", "2026-W53"),
            ("2027-01-01", "2026-W53"),
            ("2026-w7", "2026-W07"),
            ("2026W07", "2026-W07"),
        ] {
            assert_eq!(week(text).as_deref(), Ok(label), "{text}");
        }
        for text in [
            "2027-W02",
            "2025-W53",
            "2026-W00",
            "51",
            "",
            "0001-W01",
            "9999-12-31",
        ] {
            assert!(week(text).is_err(), "{text}");
        }
        let quarter = |text| Period::quarter(text, now_us, &berlin()).map(|one| one.label());
        for (text, label) in [
            ("this", "2027-Q1"),
            ("last", "2026-Q4"),
            ("2026-q2", "2026-Q2"),
            ("2026-09-30", "2026-Q3"),
        ] {
            assert_eq!(quarter(text).as_deref(), Ok(label), "{text}");
        }
        for text in ["2027-Q2", "2026-Q0", "2026-Q5", "2026-Q99", "Q4"] {
            assert!(quarter(text).is_err(), "{text}");
        }
    }

    #[test]
    fn week_has_extra_hour_when_dst_ends() {
        let week = Period::week_at(us("2026-10-21T12:00Z"), &berlin()).range();
        assert_eq!(week.start, us("2026-10-18T22:00Z"));
        assert_eq!(week.end - week.start, 169 * HOUR_US);
    }

    #[test]
    fn current_quarter_excludes_future_weeks() {
        let quarter = Period::quarter("this", us("2026-10-14T12:00Z"), &berlin()).unwrap();
        assert_eq!(quarter.range().end, us("2026-10-18T22:00Z"));
        let trend = quarter.trend();
        assert_eq!((trend.len(), trend[11].label().as_str()), (12, "2026-W42"));
        assert_eq!(quarter.previous().trend().len(), 14);
    }
}
