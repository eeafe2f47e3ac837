//! Collects and reports friction events: errors that users hit in the CLI and other clients.

use crate::costs::report;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{MatchedPath, Query, Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::Next;
use axum::response::Response;
use coordinator_core::commands::{ChangeSupport, Command};
use coordinator_reports::friction::{
    FrictionBatch, FrictionCause, FrictionEvent, FrictionReport, MAX_EVENTS_PER_USER, NextStep,
    clusters, first_occurrences,
};
use coordinator_services::support::calendar::WEEK_US;
use coordinator_services::support::friction;
use coordinator_tracking::AuditFilter;
use platform_proto::http::{FrictionCounting, ReportWithGaps};
use platform_spec::{Role, user_actor};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};

/// Maximum audit entries to scan for a user's next action after an error, skipping actions by their pipelines.
const MAX_SCANNED_ENTRIES: u32 = 20;

/// POST /v1/friction. Records errors that the caller hit in the CLI, unless their collection is disabled.
pub async fn add(
    Call { app, identity }: Call,
    Json(FrictionBatch { mut events }): Json<FrictionBatch>,
) -> Result<Json<FrictionCounting>, ApiError> {
    if events.len() > MAX_EVENTS_PER_USER {
        return Err(
            ApiError::invalid(format!("too many events in one request: {}", events.len()))
                .allowed(format!("up to {MAX_EVENTS_PER_USER}")),
        );
    }
    if !events.iter().all(FrictionEvent::has_valid_command) {
        return Err(ApiError::invalid("an event has an invalid command name")
            .allowed("a name without arguments, such as: platform runs list"));
    }
    // If the client's clock is ahead, shift all events equally to preserve their order and spacing.
    let newest_us = events.iter().map(|event| event.at_us).max().unwrap_or(0);
    let ahead_us = newest_us.saturating_sub(coordinator_driver::now_us());
    for event in &mut events {
        event.at_us = event.at_us.saturating_sub(ahead_us);
    }
    friction::record(&app.driver, &app.tracking, identity.user.as_str(), events).await?;
    Ok(Json(FrictionCounting {
        on: app.driver.read(|state| !state.support().counting_off),
    }))
}

impl App {
    /// Records, in the background, an error that a user hit. The record is lost if the tracking store is down.
    pub(crate) fn count_friction(
        &self,
        identity: &Identity,
        command: String,
        cause: FrictionCause,
    ) {
        let (app, user) = (self.clone(), identity.user.clone());
        let events = vec![FrictionEvent {
            at_us: coordinator_driver::now_us(),
            command,
            cause,
        }];
        tokio::spawn(async move {
            friction::record(&app.driver, &app.tracking, user.as_str(), events).await
        });
    }
}

/// Middleware that counts rejected requests from the console, the SDK and scripts. The CLI reports its errors itself,
/// because the server cannot tell which command was run or which errors the CLI recovered from.
pub async fn count_rejections(State(app): State<App>, request: Request, next: Next) -> Response {
    let agent = request.headers().get(header::USER_AGENT);
    let is_command_line = agent.is_some_and(|agent| agent.as_bytes().starts_with(b"platform/"));
    let identity = request.extensions().get::<Identity>();
    let person = identity.filter(|identity| {
        !is_command_line && identity.run().is_none() && identity.role.includes(Role::Viewer)
    });
    let (Some(identity), Some(route)) = (
        person.cloned(),
        request.extensions().get::<MatchedPath>().cloned(),
    ) else {
        return next.run(request).await;
    };
    let method = request.method().clone();
    let response = next.run(request).await;
    // Do not count expected errors: clients use 404 to test for existence, and 409 to learn where to resume a journal.
    let is_probe = match response.status() {
        StatusCode::NOT_FOUND => matches!(method, Method::GET | Method::HEAD),
        StatusCode::CONFLICT => route.as_str().ends_with("/journal"),
        _ => false,
    };
    if let Some(cause) = response.extensions().get::<FrictionCause>()
        && response.status().is_client_error()
        && !is_probe
    {
        let command = format!("{method} {}", route.as_str());
        if app.recent_rejections.should_record(
            &identity.actor(),
            &format!("{command} {cause:?}"),
            coordinator_driver::now_us(),
        ) {
            app.count_friction(&identity, command, *cause);
        }
    }
    response
}

/// Period of the report.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrictionQuery {
    /// Start of the period. Defaults to the start of the month in which it ends, in the platform's time zone.
    since_us: Option<u64>,
    /// End of the period. Defaults to now.
    until_us: Option<u64>,
}

/// GET /v1/friction. Reports the errors that users hit, grouped by cause.
pub async fn report(
    Call { app, identity }: Call,
    Query(query): Query<FrictionQuery>,
) -> Result<Json<ReportWithGaps<FrictionReport>>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let (zone, counting) = app.driver.read(|state| {
        (
            state.policy().time_zone.clone(),
            !state.support().counting_off,
        )
    });
    let until_us = query.until_us.unwrap_or_else(coordinator_driver::now_us);
    let since_us = query
        .since_us
        .unwrap_or_else(|| zone.month(zone.date(until_us.saturating_sub(1))).0);
    let (since_us, until_us) = report::window(Some(since_us), Some(until_us))?;
    let mut events = friction::events(&app.tracking, None).await?;
    events.retain(|(_, event)| (since_us..until_us).contains(&event.at_us));
    let actors = actors(&app);
    let mut next = BTreeMap::new();
    for ((cause, user), at_us) in first_occurrences(&events) {
        if let Some(actors) = actors.get(user)
            && let Some(step) = next_step(&app, actors, cause, at_us).await?
        {
            next.insert((cause, user), step);
        }
    }
    let report = FrictionReport {
        since_us,
        until_us,
        counting,
        clusters: clusters(&events, &next),
    };
    app.with_gaps(since_us, report).await
}

/// Maps each user to their actor names in the audit log.
fn actors(app: &App) -> BTreeMap<String, BTreeSet<String>> {
    app.driver.read(|state| {
        let tokens = state
            .tokens()
            .values()
            .map(|token| (&token.user, &token.tenant));
        let accounts = state
            .accounts()
            .map(|account| (&account.user, &account.tenant));
        let mut actors = BTreeMap::<String, BTreeSet<String>>::new();
        for (user, tenant) in tokens.chain(accounts) {
            actors
                .entry(user.to_string())
                .or_default()
                .insert(user_actor(user, tenant));
        }
        actors
    })
}

/// Returns what a user did next: the first audited change under their actor names in the week after an event.
async fn next_step(
    app: &App,
    actors: &BTreeSet<String>,
    cause: FrictionCause,
    at_us: u64,
) -> Result<Option<NextStep>, ApiError> {
    let filter = AuditFilter {
        after: Some(0),
        actors: actors.iter().cloned().collect(),
        since_us: Some(at_us + 1),
        until_us: Some(at_us + WEEK_US),
        ..AuditFilter::default()
    };
    let entries = app.tracking.audit(&filter, MAX_SCANNED_ENTRIES).await?;
    let is_step = |action: &str| {
        let is_the_event = cause == FrictionCause::AskedTeam && action == "help.ask";
        !is_the_event && !action.starts_with("pipeline.")
    };
    let entry = entries.into_iter().find(|entry| is_step(&entry.action));
    Ok(entry.map(|entry| NextStep {
        after_us: entry.at_us.saturating_sub(at_us),
        action: entry.action,
    }))
}

/// PUT /v1/friction/counting. Enables or disables the collection of errors that users hit.
pub async fn set_enabled(
    Call { app, identity }: Call,
    idempotency_key: IdempotencyKey,
    Json(counting): Json<FrictionCounting>,
) -> Result<Json<FrictionCounting>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    app.propose(
        &identity,
        idempotency_key.validate()?,
        Command::ChangeSupport(ChangeSupport::Count(counting.on)),
    )
    .await?;
    Ok(Json(counting))
}
