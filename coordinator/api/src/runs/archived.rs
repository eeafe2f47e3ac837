//! What requests need beyond a lookup when they involve archived runs.

use crate::server::{ApiError, App};
use coordinator_core::dependencies::MAX_DEPENDENCIES;
use platform_spec::{Dependency, RunId, Submission, TenantName};

fn first_run(dependency: &Dependency) -> RunId {
    match dependency.before {
        Submission::Run(run) => run,
        Submission::Array(array) => array.first_run(),
    }
}

/// Checks and removes the dependencies on archived runs, which the state machine cannot check. Returns a note on each.
pub(super) async fn settle_dependencies(
    app: &App,
    after: &mut Vec<Dependency>,
    tenant: &TenantName,
) -> Result<Vec<String>, ApiError> {
    if after.is_empty() || after.len() > MAX_DEPENDENCIES {
        return Ok(Vec::new());
    }
    let ids: Vec<RunId> = after.iter().map(first_run).collect();
    let settled = app.archive().read_runs(&ids, |runs| {
        let archived = after.extract_if(.., |one| runs.state.is_archived(first_run(one)));
        let notes = archived.map(|one| {
            runs.state_of(first_run(&one))
                .check_dependencies(&[one], tenant)?;
            Ok(format!(
                "not waiting for {}, which has ended and is archived",
                one.before
            ))
        });
        notes.collect::<Result<_, ApiError>>()
    });
    settled.await?
}

/// Returns a warning if the database has lost archived runs, and they may be from after `since_us`.
pub(super) async fn loss_warning(app: &App, since_us: u64) -> Result<Option<String>, ApiError> {
    let is_unused = app
        .driver
        .read(|state| state.archived_through() == RunId(0));
    if is_unused || app.with_gaps(since_us, ()).await?.missing.is_none() {
        return Ok(None);
    }
    let count = app.archive().count_missing().await?;
    Ok((count > 0)
        .then(|| format!("{count} archived runs are missing from this coordinator's database")))
}
