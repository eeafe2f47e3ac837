//! Shows, sets, previews and applies the retention rules.

use super::lookup::{load_run, submitter};
use super::steps::Steps;
use crate::server::{ApiError, App, Call, IdempotencyKey};
use crate::tracking::changes::audit_command;
use crate::tracking::pending_uploads;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use coordinator_core::commands::{Command, Deletion};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_tracking::{TrashContent, TrashEntry};
use platform_proto::http::{RetentionDue, RetentionRequest, RetentionView};
use platform_spec::{RetentionRule, Role, RunId};

/// Runs per query, and per rule in a preview.
const BATCH_RUNS: usize = 2_000;

/// GET /v1/policy/retention. Returns the retention rules.
pub async fn show(State(app): State<App>) -> Json<RetentionView> {
    let rules = app.driver.read(|state| state.deletions().retention);
    Json(RetentionView {
        rules,
        due: Vec::new(),
    })
}

/// PUT /v1/policy/retention. Replaces the retention rules, or previews what they would delete.
pub async fn set(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(RetentionRequest { rules, dry_run }): Json<RetentionRequest>,
) -> Result<Json<RetentionView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let mut due = Vec::new();
    for (rule, period_ms) in rules.enabled() {
        // Many tools read 0 as "forever". Here it would delete everything.
        if period_ms < 1_000 {
            let message = format!(
                "a retention of {period_ms} ms for {} is too short",
                rule.as_str()
            );
            return Err(
                ApiError::invalid(message).allowed("at least 1 s, or no rule to keep them forever")
            );
        }
        if dry_run {
            due.push(Box::pin(preview(&app, rule, cutoff_us(period_ms))).await?);
        }
    }
    if !dry_run {
        let command = Command::Deletion(Deletion::SetRetention(rules));
        app.propose(&identity, key.validate()?, command).await?;
    }
    Ok(Json(RetentionView { rules, due }))
}

fn cutoff_us(period_ms: u64) -> u64 {
    coordinator_driver::now_us().saturating_sub(period_ms.saturating_mul(1_000))
}

/// Returns the run if it ended before `before_us`, has uploaded everything, and no other run needs its files.
async fn due_run(app: &App, id: RunId, before_us: u64) -> Result<Option<Run>, ApiError> {
    let is_settled = app.driver.read(|state| {
        state.check_unused(id).is_ok()
            && !state.deletions().deleted_runs.contains(&id)
            && pending_uploads::view(app, state, id).is_empty()
    });
    let is_old =
        |run: &Run| matches!(run.phase, RunPhase::Ended { at_us, .. } if at_us < before_us);
    match load_run(app, id).await {
        // A run that is missing from the archive must not stop the rule for all later runs.
        Err(error) if error.status == StatusCode::NOT_FOUND => Ok(None),
        found => Ok(found?.filter(|run| is_settled && is_old(run))),
    }
}

async fn preview(app: &App, rule: RetentionRule, before_us: u64) -> Result<RetentionDue, ApiError> {
    let runs = app
        .tracking
        .retention_candidates(rule, before_us, RunId(0), BATCH_RUNS)
        .await?;
    let mut due = RetentionDue {
        rule: rule.as_str().to_owned(),
        has_more: runs.len() == BATCH_RUNS,
        ..RetentionDue::default()
    };
    for id in runs {
        if due_run(app, id, before_us).await?.is_some() {
            let files = app.tracking.covered_files(rule, &id.to_string()).await?;
            due.runs += u64::from(!files.is_empty());
            due.size_bytes = files
                .iter()
                .map(|file| file.size_bytes)
                .fold(due.size_bytes, u64::saturating_add);
        }
    }
    Ok(due)
}

/// Applies one rule to every run that is due. Stops as soon as an administrator changes the rule.
pub(super) async fn apply(
    steps: &Steps<'_>,
    rule: RetentionRule,
    period_ms: u64,
) -> Result<(), ApiError> {
    let (app, before_us, mut after) = (steps.app, cutoff_us(period_ms), RunId(0));
    loop {
        let runs = app
            .tracking
            .retention_candidates(rule, before_us, after, BATCH_RUNS)
            .await?;
        let is_last = runs.len() < BATCH_RUNS;
        for id in runs {
            after = id;
            let rules = app.driver.read(|state| state.deletions().retention.rules());
            if !rules.contains(&(rule, Some(period_ms))) {
                return Ok(());
            }
            if let Some(run) = due_run(app, id, before_us).await? {
                apply_to_run(steps, rule, &run).await?;
            }
        }
        if is_last {
            return Ok(());
        }
    }
}

async fn apply_to_run(steps: &Steps<'_>, rule: RetentionRule, run: &Run) -> Result<(), ApiError> {
    let (tracking, name) = (&steps.app.tracking, run.id.to_string());
    let files = tracking.covered_files(rule, &name).await?;
    if !files.is_empty() {
        let count = files.len().to_string();
        let details = [("rule", rule.as_str()), ("files", &count)];
        steps
            .propose(audit_command("retention.apply", &name, &details))
            .await?;
    }
    let (by, now_us) = (
        format!("retention of {}", rule.as_str()),
        coordinator_driver::now_us(),
    );
    let entry = |file| {
        TrashEntry::new(
            &name,
            submitter(run),
            &by,
            now_us,
            TrashContent::Artifact(file),
        )
    };
    let entries = files.into_iter().map(entry).collect();
    Ok(tracking.apply_retention(rule, &name, entries).await?)
}
