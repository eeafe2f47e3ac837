//! Handlers for the engineer directory, per-person records, and manual entries in the adoption report.

use super::adoption_report::current_time_us;
use super::forget;
use crate::server::{ApiError, App, Call, IdempotencyKey};
use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use coordinator_core::commands::{
    AddNote, Command, ImportPeople, ListedPerson, RemoveNote, RemovePerson,
};
use coordinator_core::people::{AdoptionNote, PersonDetails, Tenure};
use coordinator_core::state::{Event, State};
use coordinator_reports::adoption::{Action, Period, date_of, start_us};
use coordinator_services::support::adoption::{DirectoryEntry, FactCollector, directory};
use coordinator_services::support::friction;
use coordinator_services::time_zone::zone;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use platform_proto::http::{
    FrictionView, NoteList, NoteRequest, NoteView, PeopleImport, PeopleImported, PersonList,
    PersonRecord, PersonRemoved, PersonRow, PersonView, StayView,
};
use platform_spec::{HOUR_US, Role, UserName};
use schemars::JsonSchema;
use serde::Deserialize;

fn parse_date(text: &str) -> Result<Date, ApiError> {
    text.parse().map_err(|_| {
        ApiError::invalid(format!("{text:?} is not a date"))
            .allowed("YYYY-MM-DD, such as 2026-11-02")
    })
}

fn parse_person(row: PersonRow, zone: &TimeZone) -> Result<ListedPerson, ApiError> {
    let joined = row.joined.as_deref().map(parse_date).transpose()?;
    let left = row.left.as_deref().map(parse_date).transpose()?;
    Ok(ListedPerson {
        user: UserName::new(&row.user)?,
        details: PersonDetails {
            name: row.name,
            email: row.email,
            team: row.team,
            os_users: row.os_users,
        },
        stay: Tenure {
            since_us: joined.map_or(0, |day| start_us(day, zone)),
            // HR systems write "no end date" as 9999-12-31. That date has no next day, so the period stays open-ended.
            until_us: left
                .and_then(|day| day.tomorrow().ok())
                .map(|day| start_us(day, zone)),
        },
    })
}

fn person_view(user: &UserName, entry: DirectoryEntry<'_>, state: &State) -> PersonView {
    let (zone, now_us) = (zone(state), current_time_us(state));
    let (details, stays) = (entry.details(), entry.active_periods());
    let date = |at_us: u64| date_of(at_us, &zone).to_string();
    let sources = [
        entry.listed.map(|_| "import"),
        entry.account.map(|_| "sign-on"),
    ];
    PersonView {
        user: user.to_string(),
        name: details.name,
        email: details.email,
        team: details.team,
        os_users: details.os_users,
        sources: sources.into_iter().flatten().map(str::to_owned).collect(),
        groups: entry
            .account
            .iter()
            .flat_map(|account| account.groups.clone())
            .collect(),
        counts: stays
            .iter()
            .any(|stay| (stay.since_us..stay.end_us()).contains(&now_us)),
        stays: stays
            .iter()
            .map(|stay| StayView {
                joined: (stay.since_us > 0).then(|| date(stay.since_us)),
                left: stay
                    .until_us
                    .map(|until_us| date(until_us.saturating_sub(1))),
            })
            .collect(),
    }
}

fn unknown_person(user: &UserName) -> ApiError {
    ApiError::not_found(format!("{user} is not in the people directory"))
        .hint("see who is listed with: platform people list")
}

/// GET /v1/people. Lists engineers, whether imported or known through SSO.
pub async fn list(Call { app, identity }: Call) -> Result<Json<PersonList>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let people = app.driver.read(|state| {
        let entries = directory(state).into_iter();
        entries
            .map(|(user, entry)| person_view(user, entry, state))
            .collect()
    });
    Ok(Json(PersonList { people }))
}

/// POST /v1/people. Adds engineers to the directory, or updates their entries.
pub async fn import(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<PeopleImport>,
) -> Result<Json<PeopleImported>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let zone = app.driver.read(zone);
    let people = request
        .people
        .into_iter()
        .map(|row| parse_person(row, &zone));
    let command = ImportPeople {
        people: people.collect::<Result<_, _>>()?,
        replace: request.replace,
    };
    let plan = app
        .driver
        .read(|state| command.plan(state, current_time_us(state)))?;
    if !request.dry_run {
        app.propose(&identity, key.validate()?, Command::ImportPeople(command))
            .await?;
    }
    let names = |users: &[UserName]| users.iter().map(UserName::to_string).collect();
    Ok(Json(PeopleImported {
        added: names(&plan.added),
        changed: names(&plan.changed),
        left: names(&plan.left),
        first: plan.is_first,
        dry_run: request.dry_run,
    }))
}

/// Options for removing a person.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RemoveQuery {
    /// Erase the imported entry, which takes the person out of past reports too. For a user without access, also
    /// erase their other personal data.
    #[serde(default)]
    forget: bool,
    /// Only return the entry.
    #[serde(default)]
    dry_run: bool,
}

/// DELETE /v1/people/{user}. Stops counting a person as an engineer, and returns their previous directory entry.
pub async fn remove(
    Call { app, identity }: Call,
    Path(user): Path<String>,
    Query(RemoveQuery { forget, dry_run }): Query<RemoveQuery>,
    key: IdempotencyKey,
) -> Result<Json<PersonRemoved>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let user = UserName::new(&user)?;
    let (person, is_imported) = app.driver.read(|state| {
        // Somebody who only ever had tokens is not in the directory, but has data to forget.
        let has_data = forget
            && (state.account(&user).is_ok()
                || state.tokens().values().any(|token| token.user == user));
        let entry = directory(state)
            .remove(&user)
            .or(has_data.then(DirectoryEntry::default));
        let entry = entry.ok_or_else(|| unknown_person(&user))?;
        Ok::<_, ApiError>((person_view(&user, entry, state), entry.listed.is_some()))
    })?;
    if forget
        && !is_imported
        && let Some(reason) = forget::obstacle(&app, &user)
    {
        let message = format!(
            "{user} was never imported into the people directory, and their other data stays {reason}"
        );
        return Err(ApiError::not_found(message).hint(format!(
            "to exclude this user from adoption reports: platform people remove {user}"
        )));
    }
    let (erased, remains) = match forget {
        true => Box::pin(forget::run(&app, &identity, &user, dry_run)).await?,
        false => Default::default(),
    };
    if !dry_run {
        let command = Command::RemovePerson(RemovePerson { user, forget });
        app.propose(&identity, key.validate()?, command).await?;
    }
    Ok(Json(PersonRemoved {
        person,
        erased,
        remains,
    }))
}

/// GET /v1/people/{user}. Shows the data recorded about a person for the adoption report.
pub async fn show(
    Call { app, identity }: Call,
    Path(user): Path<String>,
) -> Result<Json<PersonRecord>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let user = UserName::new(&user)?;
    let is_known = app.driver.read(|state| {
        directory(state).contains_key(&user)
            || state.tokens().values().any(|token| token.user == user)
    });
    if !is_known {
        return Err(unknown_person(&user));
    }
    record(&app, &user).await
}

/// GET /v1/whoami/record. Shows the data recorded about the caller for the adoption report.
pub async fn show_own(Call { app, identity }: Call) -> Result<Json<PersonRecord>, ApiError> {
    let user = &identity.user;
    // Records are keyed by user name alone, so check that no other tenant has this name. SSO names are always unique.
    let is_unique = app
        .driver
        .read(|state| state.account(user).is_ok() || identity.has_unique_name(state));
    if !is_unique && !identity.role.includes(Role::PlatformAdmin) {
        let message = format!("several tenants have a user {user}, so the name is ambiguous");
        return Err(
            ApiError::new(StatusCode::CONFLICT, "conflict", message).hint(format!(
                "ask a platform administrator to run: platform people show {user}"
            )),
        );
    }
    record(&app, user).await
}

async fn record(app: &App, user: &UserName) -> Result<Json<PersonRecord>, ApiError> {
    let (person, week, gathering) = app.driver.read(|state| {
        let now_us = current_time_us(state);
        let week = Period::week_at(now_us, &zone(state));
        let entry = directory(state).remove(user).unwrap_or_default();
        let gathering = FactCollector::from_state(state, &week, now_us);
        (person_view(user, entry, state), week, gathering)
    });
    let facts = gathering.with_store(&app.tracking).await?;
    let user = user.as_str();
    let first = |action| facts.first_times(action).get(user).copied();
    let uses = facts
        .activity
        .iter()
        .filter(|one| one.user == user && one.action.is_use());
    let owners = facts.owners();
    let outside = facts
        .outside
        .iter()
        .filter(|one| owners.get(one.os_user.as_str()) == Some(&user));
    let events = friction::events(&app.tracking, Some(user)).await?;
    let friction = events.into_iter().map(|(_, event)| FrictionView {
        at_us: event.at_us,
        command: event.command,
        cause: event.cause.words().to_owned(),
    });
    Ok(Json(PersonRecord {
        person,
        friction: friction.collect(),
        first_login_us: first(Action::Login),
        first_deployment_us: first(Action::Deployed),
        last_use_us: uses.map(|one| one.at_us).max(),
        off_platform_gpu_us: outside.map(|one| one.gpu_us_in(&week.recent())).sum(),
    }))
}

fn note_view(number: u64, note: &AdoptionNote, zone: &TimeZone) -> NoteView {
    NoteView {
        number,
        kind: note.kind,
        count: note.count,
        date: date_of(note.at_us, zone).to_string(),
        text: note.text.clone(),
        by: note.by.to_string(),
    }
}

/// GET /v1/adoption/notes. Lists the manual entries of the adoption report.
pub async fn notes(Call { app, identity }: Call) -> Result<Json<NoteList>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let notes = app.driver.read(|state| {
        let (zone, notes) = (zone(state), state.roster().notes.iter().rev());
        notes
            .map(|(number, note)| note_view(*number, note, &zone))
            .collect()
    });
    Ok(Json(NoteList { notes }))
}

/// POST /v1/adoption/notes. Records deployments, experiments or help requests that happened outside the platform.
pub async fn add_note(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<NoteRequest>,
) -> Result<Json<NoteView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let (zone, now_us) = app
        .driver
        .read(|state| (zone(state), current_time_us(state)));
    let today = date_of(now_us, &zone);
    let date = request.date.as_deref().map_or(Ok(today), parse_date)?;
    if date > today || date.year() < 2000 {
        return Err(ApiError::invalid(format!("{date} is out of range"))
            .allowed(format!("2000-01-01 to {today}")));
    }
    let note = AdoptionNote {
        kind: request.kind,
        count: request.count,
        // Store the date as noon, so that it stays the same day if the platform's time zone changes by a few hours.
        at_us: start_us(date, &zone) + 12 * HOUR_US,
        text: request.text,
        by: identity.user.clone(),
    };
    let command = Command::AddNote(AddNote { note: note.clone() });
    match app
        .propose(&identity, key.validate()?, command)
        .await?
        .first()
    {
        Some(Event::NoteAdded { number }) => Ok(Json(note_view(*number, &note, &zone))),
        _ => Err(IdempotencyKey::reused()),
    }
}

/// DELETE /v1/adoption/notes/{note}. Removes a manual entry from the adoption report, and returns that entry.
pub async fn remove_note(
    Call { app, identity }: Call,
    Path(number): Path<u64>,
    key: IdempotencyKey,
) -> Result<Json<NoteView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let command = RemoveNote { number };
    let removed = app.driver.read(|state| {
        command
            .note(state)
            .map(|note| note_view(number, note, &zone(state)))
    })?;
    app.propose(&identity, key.validate()?, Command::RemoveNote(command))
        .await?;
    Ok(Json(removed))
}
