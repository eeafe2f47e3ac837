//! Decisions about runs: read from the database, or made again from the log.

use super::convert::decision::decision_view;
use super::handlers::visible;
use crate::server::params::run_id;
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_driver::storage::Past;
use coordinator_scheduler::decisions::repeat;
use coordinator_services::decisions::VERSION;
use platform_proto::http::{DecisionList, DecisionReplay, FromBooks};
use platform_spec::Role;
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::sync::Mutex;

/// Most decisions in one response. A run that is stopped and started all day has several hundred.
const MOST: u32 = 500;
const DEFAULT_PAGE: u32 = 50;
/// One replay at a time: each needs memory for a second state.
static REPLAYS: Mutex<()> = Mutex::const_new(());

/// GET /v1/runs/{run}/decisions.
pub async fn of_run(
    Call { app, identity }: Call,
    Path(run): Path<String>,
) -> Result<Json<FromBooks<DecisionList>>, ApiError> {
    let id = run_id(&run)?;
    app.driver
        .read(|state| visible(state, &identity, id).map(|_| ()))?;
    let mut kept = app.tracking.decisions_of(id, MOST).await?;
    // Decisions about the runs that it displaced are shown only to those who may see these runs.
    kept.retain(|kept| kept.decision.run == Some(id) || identity.may_see(&kept.decision.tenant));
    let decisions = kept.iter().map(decision_view).collect();
    app.with_missing(0, DecisionList { decisions }).await
}

/// Size of the response.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListQuery {
    /// Most decisions to return.
    #[schemars(range(min = 1, max = MOST), extend("default" = DEFAULT_PAGE))]
    limit: Option<u32>,
}

/// GET /v1/decisions. Covers the tenants whose reports the caller may read.
pub async fn list(
    Call { app, identity }: Call,
    Query(query): Query<ListQuery>,
) -> Result<Json<FromBooks<DecisionList>>, ApiError> {
    let limit = query.limit.unwrap_or(DEFAULT_PAGE);
    if limit == 0 || limit > MOST {
        return Err(ApiError::invalid(format!("limit {limit} is out of range"))
            .allowed(format!("1 to {MOST}")));
    }
    let tenants = identity.reads();
    let tenants = tenants.map_or(vec![None], |some| some.into_iter().map(Some).collect());
    let mut kept = Vec::new();
    for tenant in &tenants {
        kept.extend(app.tracking.decisions(tenant.as_ref(), limit).await?);
    }
    kept.sort_by_key(|kept| kept.sequence);
    kept.drain(..kept.len().saturating_sub(limit as usize));
    let decisions = kept.iter().map(decision_view).collect();
    app.with_missing(0, DecisionList { decisions }).await
}

/// GET /v1/decisions/{id}/replay.
pub async fn replay(
    Call { app, identity }: Call,
    Path(id): Path<u64>,
) -> Result<Json<DecisionReplay>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let Some(kept) = app.tracking.decision(id).await? else {
        let unknown = ApiError::not_found(format!("decision {id} is not kept"))
            .hint("see the newest with: platform decisions list");
        return Err(app.not_in_books(unknown).await);
    };
    let _one_at_a_time = REPLAYS.lock().await;
    let (state, next) = match app.driver.past(kept.decision.index).await? {
        Past::Known { state, next } => (state, next),
        Past::Forgotten { kept_from } => {
            return Err(ApiError::not_found(format!(
                "decision {id} was made at log index {}, and the log is kept from {kept_from}",
                kept.decision.index
            ))
            .hint("what was decided since the newest snapshot can be replayed: platform decisions list"));
        }
    };
    let decision = kept.decision.clone();
    let repeated = tokio::task::spawn_blocking(move || repeat(&state, next.as_deref(), &decision))
        .await
        .map_err(|_| ApiError::internal("the replay did not end well"))?;
    Ok(Json(DecisionReplay {
        decision: decision_view(&kept),
        same: repeated.is_ok(),
        instead: repeated.err(),
        version: VERSION.to_owned(),
    }))
}
