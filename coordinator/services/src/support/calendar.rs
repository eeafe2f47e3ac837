//! Computes occurrences of support calendar events and picks the one to announce.

use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use platform_spec::{CalendarEntry, Repeat};

/// Returns the start of the current or next occurrence, or `None` if there is none or a date is invalid.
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

/// Returns the date of the `nth` occurrence, counted from 0.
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

/// Formats a time as `Tue 2027-01-12 14:00 Europe/Berlin`.
pub fn format_local_time(at_us: u64, zone: &TimeZone) -> String {
    let at = timestamp(at_us).to_zoned_datetime(zone.clone());
    let name = zone.iana_name().unwrap_or("UTC");
    format!("{} {name}", at.strftime("%a %Y-%m-%d %H:%M"))
}

/// Picks the soonest of the `(id, start)` events. If that event was announced last time, prefers another event within a
/// week, so that weekly office hours do not hide other events.
pub fn event_to_announce(upcoming: &[(u64, u64)], last: Option<u64>, now_us: u64) -> Option<u64> {
    let mut this_week = upcoming
        .iter()
        .filter(|(_, start_us)| *start_us < now_us + WEEK_US);
    let chosen = this_week
        .find(|(id, _)| Some(*id) != last)
        .or(upcoming.first());
    chosen.map(|(id, _)| *id)
}

/// One week: the window for announcements, buddy pairings and abandoned deployments.
pub const WEEK_US: u64 = 7 * 86_400 * 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use platform_spec::CalendarKind;

    #[test]
    fn event_repeats_at_local_time_until_end_date() {
        use platform_spec::Repeat::{Fortnightly, Monthly, Weekly};
        let zone = TimeZone::get("Europe/Berlin").unwrap();
        for (start, repeat, now, next) in [
            (
                "2027-03-23T14:00",
                None,
                "2027-03-23T13:59Z",
                "Tue 2027-03-23 14:00 Europe/Berlin",
            ),
            ("2027-03-23T14:00", None, "2027-03-23T14:00Z", ""),
            (
                "2027-03-23T14:00",
                Some(Weekly),
                "2027-03-24T00:00Z",
                "Tue 2027-03-30 14:00 Europe/Berlin",
            ),
            (
                "2027-03-23T14:00",
                Some(Fortnightly),
                "2027-03-24T00:00Z",
                "Tue 2027-04-06 14:00 Europe/Berlin",
            ),
            // Monthly events on the fourth Tuesday and on the last Tuesday.
            (
                "2027-03-23T14:00",
                Some(Monthly),
                "2027-05-26T00:00Z",
                "Tue 2027-06-22 14:00 Europe/Berlin",
            ),
            (
                "2027-03-30T14:00",
                Some(Monthly),
                "2027-04-01T00:00Z",
                "Tue 2027-04-27 14:00 Europe/Berlin",
            ),
            // Daylight saving time skips 02:30 on 28 March, so the event moves to 03:30.
            (
                "2027-03-21T02:30",
                Some(Weekly),
                "2027-03-22T00:00Z",
                "Sun 2027-03-28 03:30 Europe/Berlin",
            ),
            (
                "2027-03-23T14:00",
                Some(Weekly),
                "2027-06-23T00:00Z",
                "Tue 2027-06-29 14:00 Europe/Berlin",
            ),
            ("2027-03-23T14:00", Some(Weekly), "2027-06-30T00:00Z", ""),
        ] {
            let entry = CalendarEntry {
                kind: CalendarKind::OfficeHours,
                title: "Ask us".to_owned(),
                place: None,
                start: start.to_owned(),
                duration_ms: 3_600_000,
                repeat,
                until: Some("2027-06-29".to_owned()),
            };
            let now_us = now.parse::<Timestamp>().unwrap().as_microsecond() as u64;
            let found = next_us(&entry, &zone, now_us).map(|at_us| format_local_time(at_us, &zone));
            assert_eq!(
                found.unwrap_or_default(),
                next,
                "{start} {repeat:?} at {now}"
            );
        }
    }

    #[test]
    fn weekly_event_does_not_hide_other_announcements() {
        assert_eq!(event_to_announce(&[], None, 0), None);
        assert_eq!(event_to_announce(&[(1, 5), (2, 9)], None, 0), Some(1));
        assert_eq!(event_to_announce(&[(1, 5), (2, 9)], Some(1), 0), Some(2));
        assert_eq!(
            event_to_announce(&[(1, 5), (2, WEEK_US)], Some(1), 0),
            Some(1)
        );
    }
}
