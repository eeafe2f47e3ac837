//! Handlers to list, create and change pools.

use super::convert::quota;
use crate::provisioning::convert;
use crate::provisioning::jobs::require_cluster;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::Path;
use coordinator_admission::runs::unknown_pool;
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::state::State;
use platform_proto::http::{PoolList, PoolRequest, PoolView};
use platform_spec::{Pool, PoolName, PoolOrder, QUOTAS_LEVEL, Role};
use std::collections::BTreeMap;

fn pool_view(app: &App, state: &State, identity: &Identity, pool: &Pool) -> PoolView {
    let nodes: Vec<_> = state
        .nodes()
        .values()
        .filter(|node| node.description.pool == pool.name)
        .collect();
    let mut devices: BTreeMap<String, u64> = BTreeMap::new();
    let capacity = nodes.iter().filter(|node| !node.is_retired());
    for device in capacity.flat_map(|node| &node.description.devices) {
        *devices.entry(device.model.clone()).or_default() += 1;
    }
    let placed = nodes
        .iter()
        .flat_map(|node| &node.members)
        .filter(|key| key.member == 0);
    let queued_on_host = placed
        .filter_map(|key| state.runs().get(&key.run))
        .filter(|run| run.awaits_host());
    PoolView {
        name: pool.name.to_string(),
        description: pool.description.clone(),
        order: pool.order.as_str().to_owned(),
        age_bound_ms: (pool.order != PoolOrder::Fifo).then_some(pool.age_bound_ms),
        max_time_limit_ms: pool.max_time_limit_ms,
        nodes: nodes.iter().filter(|node| node.has_agent()).count() as u64,
        gpu_milli: devices.values().sum::<u64>() * 1000,
        devices,
        used_milli: nodes
            .iter()
            .flat_map(|node| &node.devices)
            .map(|grants| u64::from(grants.share_milli))
            .sum(),
        waiting: (state.queues().waiting(&pool.name) + queued_on_host.count()) as u64,
        simulated: nodes.iter().any(|node| node.is_simulated()),
        provisioning: convert::pool_view(app, state, identity, &pool.name),
    }
}

/// GET /v1/pools. Lists the node pools.
pub async fn list(Call { app, identity }: Call) -> Json<PoolList> {
    Json(app.driver.read(|state| {
        PoolList {
            pools: state
                .pools()
                .values()
                .map(|pool| pool_view(&app, state, &identity, pool))
                .collect(),
        }
    }))
}

/// PUT /v1/pools/{pool}. Creates a node pool or changes its settings.
pub async fn set(
    Call { app, identity }: Call,
    Path(pool): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<PoolRequest>,
) -> Result<Json<PoolView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let pool = PoolName::new(&pool)?;
    // The maximum is set by a second command, which must not fail after the first one.
    if request.max_time_limit_ms.is_some() && !app.supports(QUOTAS_LEVEL) {
        let message = "a maximum time limit needs a newer version on every coordinator";
        return Err(Rejection::new(RejectionKind::Conflict, message)
            .hint("finish the upgrade first")
            .into());
    }

    let set_pool = commands::SetPool {
        pool: pool.clone(),
        description: request.description,
        order: request
            .order
            .as_deref()
            .map(quota::parse_pool_order)
            .transpose()?,
        age_bound_ms: request.age_bound_ms,
        must_exist: request.must_exist,
    };
    let command = match request.provisioning {
        None => Command::SetPool(set_pool),
        Some(changes) => {
            require_cluster(&app)?;
            // Omitted settings come from the state, so it must include every acknowledged change.
            app.driver.linearize().await?;
            let provisioning = app.driver.read(|state| {
                if request.must_exist == Some(true) && !state.pools().contains_key(&pool) {
                    return Err(unknown_pool(pool.as_str(), state.pools()).into());
                }
                convert::settings(changes, state.provisioning(&pool))
            })?;
            Command::SetProvisioning(commands::SetProvisioning {
                pool: set_pool,
                provisioning,
            })
        }
    };
    app.propose(&identity, key.validate()?, command).await?;

    if let Some(max_ms) = request.max_time_limit_ms {
        let command = Command::SetMaxTimeLimit(commands::SetMaxTimeLimit {
            pool: pool.clone(),
            max_time_limit_ms: (max_ms > 0).then_some(max_ms),
        });
        app.propose(&identity, None, command).await?;
    }

    app.driver.read(|state| match state.pools().get(&pool) {
        Some(pool) => Ok(Json(pool_view(&app, state, &identity, pool))),
        None => Err(unknown_pool(pool.as_str(), state.pools()).into()),
    })
}
