//! The platform team's calendar, and announcements of its next event.

use super::changes::validate_text;
use crate::server::{ApiError, Call, IdempotencyKey};
use axum::Json;
use axum::extract::Path;
use coordinator_core::commands::ChangeSupport;
use coordinator_services::support::calendar::{self, WEEK_US};
use coordinator_tracking::{Edits, Selector};
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use platform_proto::http::{CalendarList, CalendarNotice, CalendarView, NoticeRequest};
use platform_spec::{CalendarEntry, Role, user_actor};
use serde::{Deserialize, Serialize};

const MAX_TEXT_CHARS: usize = 200;
const DURATIONS_MS: std::ops::RangeInclusive<u64> = 60_000..=31 * 86_400_000;
/// Document kind under which [`LastNotice`] is stored.
const NOTICE_KIND: &str = "calendar-notice";

/// The last calendar announcement shown to a user. One is stored for each place that shows announcements.
#[derive(Serialize, Deserialize)]
struct LastNotice {
    event: u64,
    at_us: u64,
}

fn view(id: u64, entry: &CalendarEntry, zone: &TimeZone) -> CalendarView {
    let next_us = calendar::next_us(entry, zone, coordinator_driver::now_us());
    CalendarView {
        id,
        entry: entry.clone(),
        next_us,
        next: next_us.map(|at_us| calendar::format_local_time(at_us, zone)),
    }
}

fn events(call: &Call) -> Vec<CalendarView> {
    let (entries, zone) = call.app.driver.read(|state| {
        (
            state.support().calendar.clone(),
            coordinator_services::time_zone::zone(state),
        )
    });
    let mut events: Vec<CalendarView> = entries
        .iter()
        .map(|(id, entry)| view(*id, entry, &zone))
        .collect();
    events.sort_by_key(|event| event.next_us.unwrap_or(u64::MAX));
    events
}

/// GET /v1/calendar. Lists the events in the platform team's calendar.
pub async fn list(call: Call) -> Json<CalendarList> {
    Json(CalendarList {
        events: events(&call),
    })
}

/// Validates an entry, trims its text and normalizes its dates.
fn validate_entry(mut entry: CalendarEntry, zone: &TimeZone) -> Result<CalendarEntry, ApiError> {
    entry.title = validate_text("title", &entry.title, MAX_TEXT_CHARS, false)?;
    entry.place = entry
        .place
        .map(|place| validate_text("place", &place, MAX_TEXT_CHARS, false))
        .transpose()?;
    if !DURATIONS_MS.contains(&entry.duration_ms) {
        return Err(ApiError::invalid(format!(
            "a duration of {} s is out of range",
            entry.duration_ms / 1000
        ))
        .allowed("1 minute to 31 days"));
    }
    let name = zone.iana_name().unwrap_or("UTC");
    let start = match entry.start.trim() {
        "now" => Some(
            jiff::Timestamp::now()
                .to_zoned_datetime(zone.clone())
                .datetime(),
        ),
        // Parse with a fixed format, because the general parser would accept a UTC offset and silently ignore it.
        text => DateTime::strptime("%Y-%m-%dT%H:%M", text.replace(' ', "T")).ok(),
    };
    let start = start.filter(|start| start.year() >= 2000).ok_or_else(|| {
        ApiError::invalid(format!("{:?} is not a date with a time", entry.start)).allowed(format!(
            "such as 2027-01-12T14:00, without a time zone ({name} is assumed)"
        ))
    })?;
    entry.start = start.strftime("%Y-%m-%dT%H:%M").to_string();
    if let Some(until) = &mut entry.until {
        let day = Date::strptime("%Y-%m-%d", until.trim());
        *until = day
            .map_err(|_| {
                ApiError::invalid(format!("{until:?} is not a date")).allowed("such as 2027-06-30")
            })?
            .to_string();
    }
    match calendar::next_us(&entry, zone, coordinator_driver::now_us()) {
        Some(_) => Ok(entry),
        None => Err(ApiError::invalid(format!(
            "the event starting {} ({name}) has no future occurrence",
            entry.start
        ))
        .allowed("a start in the future, or a recurring event that ends in the future")),
    }
}

/// POST /v1/calendar. Adds an event to the platform team's calendar.
pub async fn add(
    call: Call,
    idempotency_key: IdempotencyKey,
    Json(entry): Json<CalendarEntry>,
) -> Result<Json<CalendarView>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    let zone = call.app.driver.read(coordinator_services::time_zone::zone);
    let entry = validate_entry(entry, &zone)?;
    let id = call
        .change_support(
            &idempotency_key,
            ChangeSupport::AddEntry(Box::new(entry.clone())),
        )
        .await?;
    Ok(Json(view(id, &entry, &zone)))
}

/// DELETE /v1/calendar/{event}. Removes a calendar event, and returns the remaining events.
pub async fn remove(
    call: Call,
    Path(id): Path<u64>,
    idempotency_key: IdempotencyKey,
) -> Result<Json<CalendarList>, ApiError> {
    call.identity.require(Role::PlatformAdmin)?;
    call.change_support(&idempotency_key, ChangeSupport::RemoveEntry(id))
        .await?;
    Ok(list(call).await)
}

/// POST /v1/calendar/notice. Returns the event to announce to the caller, at most once a week for each `place`.
pub async fn notice(
    call: Call,
    Json(request): Json<NoticeRequest>,
) -> Result<Json<CalendarNotice>, ApiError> {
    let events = events(&call);
    let upcoming: Vec<(u64, u64)> = events
        .iter()
        .filter_map(|event| Some((event.id, event.next_us?)))
        .collect();
    if upcoming.is_empty() {
        return Ok(Json(CalendarNotice { event: None }));
    }
    let user = user_actor(&call.identity.user, &call.identity.tenant);
    let key = format!("{user}/{:?}", request.place);
    let (id, now_us) = (key.clone(), coordinator_driver::now_us());
    // Use one transaction, so that concurrent requests show the announcement only once.
    let chosen =
        call.app
            .tracking
            .update_documents(NOTICE_KIND, Selector::Id(&key), move |found, _| {
                let last: Option<LastNotice> =
                    found.first().map(|document| document.read()).transpose()?;
                let is_due = last
                    .as_ref()
                    .is_none_or(|last| last.at_us + WEEK_US <= now_us);
                match calendar::event_to_announce(&upcoming, last.map(|last| last.event), now_us)
                    .filter(|_| is_due)
                {
                    Some(event) => Ok((
                        Edits::default().put(
                            id,
                            user,
                            &LastNotice {
                                event,
                                at_us: now_us,
                            },
                        )?,
                        Some(event),
                    )),
                    None => Ok((Edits::default(), None)),
                }
            });
    let chosen = chosen.await?;
    Ok(Json(CalendarNotice {
        event: events.into_iter().find(|event| Some(event.id) == chosen),
    }))
}
