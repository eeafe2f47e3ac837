//! Help requests: a question to the platform team, with a snapshot of the user's run.

use super::changes::validate_text;
use crate::runs::{handlers, logs};
use crate::server::{ApiError, Call, IdempotencyKey, Identity, params};
use axum::Json;
use axum::extract::{Path, Query};
use axum::http::StatusCode;
use coordinator_core::commands::{ChangeSupport, Command, Notify};
use coordinator_core::notifications::{Audience, Topic};
use coordinator_reports::friction::FrictionCause;
use coordinator_services::archive::ArchiveFilter;
use coordinator_services::support::help_requests;
use platform_proto::http::{AskRequest, CloseRequest, HelpClosed, HelpList, HelpRun, HelpView};
use platform_spec::{LEADER, Role, RunId, ServingRole, TenantName, UserName};
use schemars::JsonSchema;
use serde::Deserialize;
use std::time::Duration;

const MAX_TEXT_CHARS: usize = 2_000;
const MAX_OPEN_REQUESTS: usize = 10;
const LOG_BYTES: usize = 8 * 1024;
const LOG_LINES: usize = 50;
/// Timeout for fetching the run's log. The node may be down, so the help request is then opened without the log.
const LOG_TIMEOUT: Duration = Duration::from_secs(10);

fn is_own(identity: &Identity, request: &HelpView) -> bool {
    identity.user.as_str() == request.user && identity.tenant.as_str() == request.tenant
}

fn may_see(identity: &Identity, request: &HelpView) -> bool {
    identity.role.includes(Role::PlatformAdmin) || is_own(identity, request)
}

impl Call {
    fn duplicate(&self) -> Self {
        Self {
            app: self.app.clone(),
            identity: self.identity.clone(),
        }
    }

    /// Returns the caller's latest run, ignoring serving replicas, which start automatically.
    async fn last_run(&self) -> Result<Option<RunId>, ApiError> {
        let scan = self.app.archive().scan(ArchiveFilter {
            user: Some(self.identity.user.to_string()),
            ..ArchiveFilter::default()
        });
        let mut scan = scan.matching(|state, run| {
            let is_replica = run
                .spec
                .serving
                .is_some_and(|serving| serving.part == ServingRole::Replica);
            !is_replica
                && !state.is_deleted(run.id)
                && self.identity.owns(&run.user, run.submitter_tenant())
                && self.identity.may_see(&run.tenant)
        });
        Ok(scan.try_next().await?.map(|record| record.run.id))
    }

    /// Copies a run's details for a help request, through the regular handlers so that the caller's permissions apply.
    async fn snapshot_run(&self, id: RunId) -> Result<HelpRun, ApiError> {
        let name = self
            .app
            .archive()
            .read_run(id, |state| {
                handlers::visible_run(state, &self.identity, id).map(|run| run.spec.name.clone())
            })
            .await??;
        let Json(explanation) = handlers::explain(self.duplicate(), Path(id.to_string())).await?;
        let (log, log_error) =
            match tokio::time::timeout(LOG_TIMEOUT, logs::tail(self.duplicate(), id, LOG_BYTES))
                .await
            {
                Ok(Ok(bytes)) => (last_lines(&bytes), None),
                Ok(Err(error)) => (String::new(), Some(error.body.message)),
                Err(_) => (
                    String::new(),
                    Some(format!("timed out after {} s", LOG_TIMEOUT.as_secs())),
                ),
            };
        Ok(HelpRun {
            name,
            explanation,
            log,
            log_error,
        })
    }

    /// Sends a help request's notification in the leader's name, so that only one change is recorded for the caller.
    async fn notify_of_help(
        &self,
        key: String,
        to: Audience,
        title: String,
        text: String,
    ) -> Result<(), ApiError> {
        let notify = Notify {
            key,
            topic: Topic::Help,
            to,
            title,
            text,
        };
        self.app
            .driver
            .propose(LEADER, None, Command::Notify(notify))
            .await?;
        Ok(())
    }

    async fn help_request(&self, id: u64) -> Result<HelpView, ApiError> {
        let request = help_requests::get(&self.app.tracking, id).await?;
        request
            .filter(|request| may_see(&self.identity, request))
            .ok_or_else(|| {
                ApiError::not_found(format!("help request {id} does not exist"))
                    .hint("see the requests with: platform help list --all")
            })
    }
}

fn last_lines(log: &[u8]) -> String {
    let log = String::from_utf8_lossy(log);
    // Progress bars redraw their line many times. Keep only the last version, as a terminal would.
    let lines = log.lines().map(|line| {
        line.trim_end_matches('\r')
            .rsplit('\r')
            .next()
            .unwrap_or(line)
    });
    let lines: Vec<&str> = lines.collect();
    lines[lines.len().saturating_sub(LOG_LINES)..].join("\n")
}

/// POST /v1/help. Opens a help request to the platform team.
pub async fn ask(
    call: Call,
    idempotency_key: IdempotencyKey,
    Json(body): Json<AskRequest>,
) -> Result<Json<HelpView>, ApiError> {
    let Call { app, identity } = &call;
    let question = validate_text("question", &body.question, MAX_TEXT_CHARS, true)?;
    let existing = help_requests::list(&app.tracking).await?;
    if existing
        .iter()
        .filter(|one| one.closed.is_none() && is_own(identity, one))
        .count()
        >= MAX_OPEN_REQUESTS
    {
        let message = format!(
            "{} already has {MAX_OPEN_REQUESTS} open help requests",
            identity.user
        );
        return Err(
            ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "refused", message)
                .hint("close one with: platform help close ID"),
        );
    }
    let id = match body.run.as_deref() {
        None => None,
        Some("last") => call.last_run().await?,
        Some(run) => Some(params::run_id(run)?),
    };
    let run = match id {
        Some(id) => Some(call.snapshot_run(id).await?),
        None => None,
    };
    let mut request = HelpView {
        id: 0,
        user: identity.user.to_string(),
        tenant: identity.tenant.to_string(),
        asked_us: coordinator_driver::now_us(),
        question,
        run,
        closed: None,
    };
    if body.dry_run {
        return Ok(Json(request));
    }
    // Each step is idempotent, so a retry completes an interrupted request.
    let (asked_us, mut key) = (request.asked_us, idempotency_key);
    let request = loop {
        request.id = call
            .change_support(&key, ChangeSupport::OpenRequest(id))
            .await?;
        let stored = help_requests::store(&app.tracking, request.clone(), None).await?;
        if is_own(identity, &stored)
            && stored.question == request.question
            && stored.closed.is_none()
        {
            break stored;
        }
        // The number is taken, because the database is newer than the restored state. Take the next one.
        key = IdempotencyKey::default();
    };
    if request.asked_us == asked_us {
        app.count_friction(
            identity,
            "platform help ask".to_owned(),
            FrictionCause::AskedTeam,
        );
    }
    // Leave the run's log out of the notification: it may contain secrets, and many people can read a chat channel.
    let run_summary = request.run.as_ref().map(|run| {
        format!(
            "{} {}: {}\n",
            run.explanation.run, run.explanation.state, run.explanation.summary
        )
    });
    let text = format!(
        "{}\n\n{}View the request with: platform help show {}",
        request.question,
        run_summary.unwrap_or_default(),
        request.id
    );
    let title = format!("{} asks for help (request {})", request.user, request.id);
    call.notify_of_help(
        format!("help/{}", request.id),
        Audience::PlatformTeam,
        title,
        text,
    )
    .await?;
    Ok(Json(request))
}

/// Filter for listing help requests.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HelpQuery {
    /// Whether to include closed requests.
    all: Option<bool>,
}

/// GET /v1/help. Lists help requests. Platform administrators see everyone's, and other users see their own.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<HelpQuery>,
) -> Result<Json<HelpList>, ApiError> {
    let mut requests = help_requests::list(&app.tracking).await?;
    requests.retain(|request| {
        may_see(&identity, request) && (query.all == Some(true) || request.closed.is_none())
    });
    for run in requests
        .iter_mut()
        .filter_map(|request| request.run.as_mut())
    {
        run.log.clear();
    }
    Ok(Json(HelpList { requests }))
}

/// GET /v1/help/{request}. Shows a help request.
pub async fn show(call: Call, Path(id): Path<u64>) -> Result<Json<HelpView>, ApiError> {
    call.help_request(id).await.map(Json)
}

/// POST /v1/help/{request}/close. Closes a help request.
pub async fn close(
    call: Call,
    Path(id): Path<u64>,
    idempotency_key: IdempotencyKey,
    Json(body): Json<CloseRequest>,
) -> Result<Json<HelpView>, ApiError> {
    let mut request = call.help_request(id).await?;
    let answer = body
        .answer
        .map(|answer| validate_text("answer", &answer, MAX_TEXT_CHARS, true))
        .transpose()?;
    let by = call.identity.user.to_string();
    if request.closed.is_none() {
        call.change_support(&idempotency_key, ChangeSupport::CloseRequest(id))
            .await?;
        let closed = HelpClosed {
            by: by.clone(),
            at_us: coordinator_driver::now_us(),
            answer: answer.clone(),
        };
        request = help_requests::store(&call.app.tracking, request, Some(closed)).await?;
    }
    if let Some(other) = request
        .closed
        .as_ref()
        .filter(|closed| closed.by != by || closed.answer != answer)
    {
        let message = format!("request {id} was already closed by {}", other.by);
        return Err(ApiError::new(StatusCode::CONFLICT, "conflict", message)
            .hint(format!("see the answer with: platform help show {id}")));
    }
    if !is_own(&call.identity, &request) {
        let to = Audience::UserIn(
            UserName::new(&request.user)?,
            TenantName::new(&request.tenant)?,
        );
        let text = answer.unwrap_or_else(|| "The request was closed without an answer.".to_owned());
        call.notify_of_help(
            format!("help/{id}/closed"),
            to,
            format!("{by} has closed your request {id}"),
            text,
        )
        .await?;
    }
    Ok(Json(request))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_tail_keeps_last_lines_and_collapses_progress_bars() {
        assert_eq!(last_lines(b"a\r\n10%\r99%\r\n\xffb\n"), "a\n99%\n\u{fffd}b");
        let long: String = (0..80).map(|line| format!("{line}\n")).collect();
        assert!(last_lines(long.as_bytes()).starts_with("30\n31\n"));
    }
}
