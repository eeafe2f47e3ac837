//! Selects the runs to delete, restore or purge.

use super::execute::Selection;
use super::lookup::{OwnedRun, submitted_id};
use super::steps::require_upgraded;
use crate::runs::arrays::run_ids;
use crate::server::params::array_id;
use crate::server::{ApiError, Call};
use crate::tracking::permissions::deleted_run;
use axum::Json;
use coordinator_tracking::{RunUpdate, TrashContent};
use futures::TryFutureExt as _;
use platform_proto::http::{TrashAction, TrashChanged, TrashRuns};
use platform_spec::{OPERATIONS_LEVEL, RunId};
use std::collections::BTreeSet;

const MAX_IDS: usize = 1_000;

/// POST /v1/trash/runs. Deletes, restores or purges runs. Checks all of them before it changes any.
pub async fn change(
    call: Call,
    Json(request): Json<TrashRuns>,
) -> Result<Json<TrashChanged>, ApiError> {
    require_upgraded(&call.app)?;
    if !(1..=MAX_IDS).contains(&request.runs.len()) {
        let message = format!("the request names {} runs", request.runs.len());
        return Err(ApiError::invalid(message).allowed(format!("1 to {MAX_IDS} runs or arrays")));
    }
    let mut runs = Vec::new();
    for name in request.runs {
        match name.starts_with("array-") {
            true => runs.extend(array_runs(&call, &name).await?),
            false => runs.push(name),
        }
    }
    let selection = select(&call, request.action, runs).await?;
    selection.execute(&call, request.dry_run).await.map(Json)
}

/// Returns the runs of an array that are not erased.
async fn array_runs(Call { app, identity }: &Call, name: &str) -> Result<Vec<String>, ApiError> {
    let runs = run_ids(app, identity, array_id(name)?).await?;
    Ok(app.driver.read(|state| {
        let runs = (runs.start.0..runs.end.0).map(RunId);
        let runs = runs.filter(|run| !state.deletions().erased_runs.contains(run));
        runs.map(|run| run.to_string()).collect()
    }))
}

async fn select(
    call: &Call,
    action: TrashAction,
    runs: Vec<String>,
) -> Result<Selection, ApiError> {
    let mut selection = Selection {
        action,
        groups: Vec::new(),
        remains: Vec::new(),
    };
    let mut seen = BTreeSet::new();
    for run in runs {
        if seen.insert(run.clone()) {
            Box::pin(add(call, &run, &mut selection)).await?;
        }
    }
    Ok(selection)
}

async fn add(call: &Call, run: &str, selection: &mut Selection) -> Result<(), ApiError> {
    let app = &call.app;
    let OwnedRun { owners, summary } = call.find_own_run(run).await?;
    let stored = app.tracking.trashed_run(run).await?;
    if summary.as_ref().is_some_and(|summary| summary.is_erased) {
        return Err(deleted_run(run, true));
    }
    if let Some(outer) = stored.as_ref().filter(|entry| entry.name != run) {
        let message = format!("{run} was deleted as a part of {}", outer.name);
        return Err(ApiError::invalid(message).hint(format!("restore or purge {}", outer.name)));
    }
    let (id, contents) = (submitted_id(run), app.tracking.run_contents(run).await?);
    if selection.action == TrashAction::Restore {
        let is_hidden = id.is_some_and(|id| app.driver.read(|state| state.is_deleted(id)));
        if !is_hidden && !summary.is_some_and(|summary| summary.is_deleted) {
            return Ok(());
        }
    } else {
        if let Some(id) = id {
            app.driver.read(|state| state.check_unused(id))?;
            let is_pipeline = app
                .archive()
                .read_runs(&[id], |runs| {
                    runs.state_of(id).pipelines().runs.contains_key(&id)
                })
                .await?;
            if is_pipeline {
                selection.remains.push(format!(
                    "the steps of pipeline {id}, which are runs of their own"
                ));
            }
        }
        for nested in &contents.nested {
            call.require_own_run(nested)?;
        }
        for (model, version) in &contents.versions {
            selection
                .remains
                .push(format!("model {model} v{version}, which {run} registered"));
        }
    }
    let content = TrashContent::Run {
        size_bytes: contents.size_bytes,
    };
    let new = || call.new_entry(run, &owners, coordinator_driver::now_us(), content);
    selection.groups.push(vec![stored.unwrap_or_else(new)]);
    Ok(())
}

/// Deletes or restores a run for an MLflow client. The caller must check ownership.
///
/// MLflow deletes exactly one run, even a running one. Where the trash would refuse the run or take nested runs along,
/// the run is only marked as deleted, and never expires.
pub async fn set_deleted(call: &Call, run: &str, is_deleted: bool) -> Result<(), ApiError> {
    let app = &call.app;
    let is_in_state = |id| app.driver.read(|state| state.is_deleted(id));
    let is_unused = |id| app.driver.read(|state| state.check_unused(id).is_ok());
    let (action, audited, uses_trash) = if is_deleted {
        let fits = app.supports(OPERATIONS_LEVEL)
            && submitted_id(run).is_none_or(is_unused)
            && app.tracking.run_contents(run).await?.nested.is_empty();
        (TrashAction::Delete, "run.delete", fits)
    } else {
        let is_trashed = submitted_id(run).is_some_and(is_in_state)
            || app.tracking.trashed_run(run).await?.is_some();
        (TrashAction::Restore, "run.restore", is_trashed)
    };
    if uses_trash {
        let selection = select(call, action, vec![run.to_owned()]).await?;
        return selection.execute(call, false).await.map(drop);
    }
    let change = RunUpdate {
        is_deleted: Some(is_deleted),
        ..RunUpdate::default()
    };
    let update = app.tracking.update_run(run, change);
    call.audited(audited, run, &[], update.err_into::<ApiError>())
        .await
}
