//! Exports a period's runs and initial state for quota simulations. Paging avoids holding the state lock for long.

use super::archived;
use super::convert::history;
use crate::server::params::run_id;
use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::Query;
use coordinator_core::arrays::Array;
use coordinator_core::dry_run::PastRun;
use coordinator_core::state::State as Replicated;
use coordinator_replica::write_snapshot;
use coordinator_services::archive::ArchiveFilter;
use platform_proto::http::HistoryPage;
use platform_spec::{ArrayId, Role, RunId};
use raft::eraftpb::SnapshotMetadata;
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

const PAGE_RUNS: usize = 1_000;

/// Selects the period and page of the history.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HistoryQuery {
    /// Start of the period.
    since_us: u64,
    /// End of the period.
    until_us: u64,
    /// Pagination cursor: `next` from the previous page.
    after: Option<String>,
}

/// GET /v1/history. Returns one page of a period's runs, for replay in a simulation.
pub async fn page(
    Call { app, identity }: Call,
    Query(query): Query<HistoryQuery>,
) -> Result<Json<HistoryPage>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let HistoryQuery {
        since_us, until_us, ..
    } = query;
    if since_us >= until_us {
        return Err(ApiError::invalid(format!(
            "the period from {since_us} to {until_us} is empty"
        ))
        .allowed("a 'since' before 'until'"));
    }
    let after = query.after.as_deref().map(run_id).transpose()?;
    let period = read_period(&app, (since_us, until_us), after, PAGE_RUNS).await?;
    Ok(Json(HistoryPage {
        runs: period.runs.iter().map(history::run_to_http).collect(),
        arrays: period.arrays.iter().map(history::array_to_http).collect(),
        next: period.next.map(|id| id.to_string()),
    }))
}

pub struct PeriodRuns {
    pub runs: Vec<PastRun>,
    pub arrays: Vec<Array>,
    /// The last run that was read, if more follow.
    pub next: Option<RunId>,
}

/// Reads up to `limit` runs that were live in a period, oldest first.
pub async fn read_period(
    app: &App,
    (since_us, until_us): (u64, u64),
    after: Option<RunId>,
    limit: usize,
) -> Result<PeriodRuns, ApiError> {
    if let Some(warning) = archived::loss_warning(app, since_us).await? {
        return Err(
            ApiError::not_found(warning).hint("choose a later period, or restore the database")
        );
    }
    let first = after.map_or(0, |id| id.0.saturating_add(1));
    let mut scan = app.archive().scan(ArchiveFilter {
        range: Some(RunId(first)..RunId(u64::MAX)),
        ended_since_us: Some(since_us),
        oldest_first: true,
        ..ArchiveFilter::default()
    });
    let mut records = scan.take(limit + 1).await?;
    records.retain(|record| record.run.submitted_us < until_us);
    let next = (records.len() > limit).then(|| records[limit - 1].run.id);
    records.truncate(limit);
    // A run on hold asks for no GPUs, but a replay would start it.
    records.retain(|record| record.run.hold.is_none() || !record.run.attempts.is_empty());

    let arrays = records.iter().filter_map(|record| record.array.as_ref());
    let arrays: BTreeMap<ArrayId, &Array> = arrays.map(|(array, _)| (array.id, array)).collect();
    let runs = records
        .iter()
        .map(|record| Replicated::past_run(&record.run, since_us, until_us));
    Ok(PeriodRuns {
        runs: runs.collect(),
        arrays: arrays.into_values().cloned().collect(),
        next,
    })
}

/// Selects the time of the snapshot.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrameQuery {
    /// Start of the period.
    since_us: u64,
}

/// GET /v1/history/frame. Returns a snapshot of the state at the start of a period ([`Replicated::frame`]). The client
/// loads it into the same state machine code, so new settings need no HTTP representation here.
pub async fn frame(
    Call { app, identity }: Call,
    Query(query): Query<FrameQuery>,
) -> Result<OctetStream, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let frame = app
        .driver
        .read(|state| state.replay_baseline(query.since_us));
    let mut bytes = Vec::new();
    write_snapshot(&mut bytes, &SnapshotMetadata::default(), &frame)
        .map_err(|error| ApiError::internal(error.to_string()))?;
    Ok(OctetStream::new(bytes))
}

/// Decodes the state snapshot that [`frame`] returns.
///
/// # Errors
///
/// Fails if the snapshot was written by an incompatible version.
pub fn read_frame(bytes: &[u8]) -> Result<Replicated, String> {
    coordinator_replica::read_snapshot(bytes)
        .map(|(_, frame)| frame)
        .map_err(|error| error.to_string())
}
