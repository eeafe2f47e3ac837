//! When the events of the calendar take place, and which one is announced.

use super::WEEK_US;
use coordinator_core::model::{CalendarEntry, Repeat};
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};

/// The start of an entry's current or next occurrence. `None`: it is over, or its dates cannot be read.
pub fn next_us(entry: &CalendarEntry, zone: &TimeZone, now_us: u64) -> Option<u64> {
    let first: DateTime = entry.start.parse().ok()?;
    let last = entry
        .until
        .as_deref()
        .map_or(Ok(Date::MAX), str::parse)
        .ok()?;
    let days = (0..).map_while(|nth| day(first.date(), entry.repeat, nth));
    let mut starts = days.take_while(|day| *day <= last).filter_map(|day| {
        let start = zone.to_timestamp(day.to_datetime(first.time())).ok()?;
        u64::try_from(start.as_microsecond()).ok()
    });
    starts.find(|start_us| start_us.saturating_add(entry.duration_ms.saturating_mul(1000)) > now_us)
}

/// The day of an occurrence, counted from 0.
fn day(first: Date, repeat: Option<Repeat>, nth: i32) -> Option<Date> {
    match repeat {
        None => (nth == 0).then_some(first),
        Some(Repeat::Weekly) => first.checked_add(Span::new().try_weeks(nth).ok()?).ok(),
        Some(Repeat::Fortnightly) => first.checked_add(Span::new().try_weeks(2 * nth).ok()?).ok(),
        Some(Repeat::Monthly) => {
            let month = first
                .first_of_month()
                .checked_add(Span::new().try_months(nth).ok()?)
                .ok()?;
            let week = match (first.day() - 1) / 7 + 1 {
                5 => -1,
                week => week,
            };
            month.nth_weekday_of_month(week, first.weekday()).ok()
        }
    }
}

fn timestamp(at_us: u64) -> Timestamp {
    let at = i64::try_from(at_us)
        .ok()
        .and_then(|us| Timestamp::from_microsecond(us).ok());
    at.unwrap_or(Timestamp::MAX)
}

/// A time for people: `Tue 2027-01-12 14:00 CET`.
pub fn in_words(at_us: u64, zone: &TimeZone) -> String {
    let at = timestamp(at_us).to_zoned_datetime(zone.clone());
    at.strftime("%a %Y-%m-%d %H:%M %Z").to_string()
}

/// When the month of this time began.
pub fn month_start_us(at_us: u64, zone: &TimeZone) -> u64 {
    let first = zone
        .to_datetime(timestamp(at_us))
        .first_of_month()
        .start_of_day();
    zone.to_timestamp(first)
        .map_or(0, |start| start.as_microsecond().max(0) as u64)
}

/// Which of the coming events, given as number and start in that order, is announced. It is the next one. If that was
/// announced last time, another within a week goes first: weekly office hours would otherwise hide everything else.
pub fn announced(coming: &[(u64, u64)], last: Option<u64>, now_us: u64) -> Option<u64> {
    let mut this_week = coming
        .iter()
        .filter(|(_, start_us)| *start_us < now_us + WEEK_US);
    let chosen = this_week
        .find(|(id, _)| Some(*id) != last)
        .or(coming.first());
    chosen.map(|(id, _)| *id)
}
