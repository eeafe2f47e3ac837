//! Lists scheduling decisions from the database, and verifies them by replaying the replicated log.

use super::convert::decision::decision_view;
use super::handlers::visible_run;
use crate::server::params::run_id;
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_driver::storage::PastState;
use coordinator_scheduler::decisions::replay_decision;
use coordinator_services::decisions::VERSION;
use platform_proto::http::{DecisionList, DecisionReplay, ReportWithGaps};
use platform_spec::Role;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::sync::Mutex;

/// Maximum decisions per response. A day of repeated preemptions produces several hundred decisions for one run.
const MAX_PAGE_SIZE: u32 = 500;
const DEFAULT_PAGE: u32 = 50;
/// Allows one replay at a time, because each replay builds a second copy of the state in memory.
static REPLAY_LOCK: Mutex<()> = Mutex::const_new(());

/// GET /v1/runs/{run}/decisions. Lists the scheduler's decisions about a run.
pub async fn for_run(
    Call { app, identity }: Call,
    Path(run): Path<String>,
) -> Result<Json<ReportWithGaps<DecisionList>>, ApiError> {
    let id = run_id(&run)?;
    app.archive()
        .read_run(id, |state| visible_run(state, &identity, id).map(|_| ()))
        .await??;
    let mut stored = app.tracking.decisions_of(id, MAX_PAGE_SIZE).await?;
    // The list includes decisions about runs that this run preempted. Keep only those that the caller may see.
    stored.retain(|stored| {
        stored.decision.run == Some(id) || identity.may_see(&stored.decision.tenant)
    });
    let decisions = stored.iter().map(decision_view).collect();
    app.with_gaps(0, DecisionList { decisions }).await
}

/// Page size.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Maximum number of decisions to return.
    #[schemars(range(min = 1, max = MAX_PAGE_SIZE), extend("default" = DEFAULT_PAGE))]
    limit: Option<u32>,
}

/// GET /v1/decisions. Lists the newest scheduling decisions for the tenants whose reports the caller may read.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<ListQuery>,
) -> Result<Json<ReportWithGaps<DecisionList>>, ApiError> {
    let limit = query.limit.unwrap_or(DEFAULT_PAGE);
    if limit == 0 || limit > MAX_PAGE_SIZE {
        return Err(ApiError::invalid(format!("limit {limit} is out of range"))
            .allowed(format!("1 to {MAX_PAGE_SIZE}")));
    }
    let tenants = identity.visible_tenants();
    let tenants = tenants.map_or(vec![None], |some| some.into_iter().map(Some).collect());
    let mut stored = Vec::new();
    for tenant in &tenants {
        stored.extend(app.tracking.decisions(tenant.as_ref(), limit).await?);
    }
    stored.sort_by_key(|stored| stored.sequence);
    stored.drain(..stored.len().saturating_sub(limit as usize));
    let decisions = stored.iter().map(decision_view).collect();
    app.with_gaps(0, DecisionList { decisions }).await
}

/// GET /v1/decisions/{id}/replay. Replays a scheduling decision to verify it.
pub async fn replay(
    Call { app, identity }: Call,
    Path(id): Path<u64>,
) -> Result<Json<DecisionReplay>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let Some(stored) = app.tracking.decision(id).await? else {
        let unknown = ApiError::not_found(format!("decision {id} not found"))
            .hint("list recent decisions with: platform decisions list");
        return Err(app.with_gap_hint(unknown).await);
    };
    let _guard = REPLAY_LOCK.lock().await;
    let (state, next) = match app.driver.state_at(stored.decision.index).await? {
        PastState::Available { state, next } => (state, next),
        PastState::Compacted {
            first_index: kept_from,
        } => {
            return Err(ApiError::not_found(format!(
                "decision {id} is too old to replay: it is entry {} of the cluster's log, which is compacted \
                 up to {kept_from}",
                stored.decision.index
            ))
            .hint("only decisions since the latest snapshot can be replayed: platform decisions list"));
        }
    };
    let decision = stored.decision.clone();
    let replayed =
        tokio::task::spawn_blocking(move || replay_decision(&state, next.as_deref(), &decision))
            .await
            .map_err(|_| ApiError::internal("failed to replay the decision"))?;
    Ok(Json(DecisionReplay {
        decision: decision_view(&stored),
        same: replayed.is_ok(),
        instead: replayed.err(),
        version: VERSION.to_owned(),
    }))
}
