//! The handler for usage limits. They have their own request, so that setting a quota never erases them.

use super::delegation::authorize_limits;
use crate::cluster::convert::quota::quota_view;
use crate::server::{ApiError, Call, IdempotencyKey};
use axum::Json;
use coordinator_admission::quotas::{Usage, UsageLimits};
use coordinator_core::commands::{Command, SetUsageLimits};
use coordinator_core::runs::RunPhase;
use coordinator_core::state::State;
use platform_proto::http::{QuotaView, UsageLimitName, UsageLimitsChange};
use platform_spec::{PoolName, Role, TenantName};

const MAX_LISTED_RUNS: usize = 20;

/// PUT /v1/quotas/limits. Changes a tenant's limits on users, CPUs and memory.
pub async fn set(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<UsageLimitsChange>,
) -> Result<Json<QuotaView>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let tenant = TenantName::new(&request.tenant)?;
    let pool = PoolName::new(&request.pool)?;
    let key = key.validate()?;

    // The command replaces all limits. A task holds the lock until it is applied, even if the client disconnects.
    let task = tokio::spawn(async move {
        let _guard = app.limit_changes.lock().await;
        let (limits, view) = app.driver.read(|state| {
            let before = state.tenants().own_usage_limits(&tenant, &pool);
            let limits = changed(before, &request)?;
            authorize_limits(&identity, &tenant, before, limits)?;
            state.check_usage_limits(&tenant, &pool, limits)?;
            Ok::<_, ApiError>((limits, view_with(state, &tenant, &pool, limits)))
        })?;

        if !request.dry_run {
            let command = Command::SetUsageLimits(SetUsageLimits {
                tenant,
                pool,
                limits,
            });
            app.propose(&identity, key, command).await?;
        }
        Ok::<_, ApiError>(Json(view))
    });
    task.await
        .map_err(|error| ApiError::internal(error.to_string()))?
}

fn changed(before: UsageLimits, request: &UsageLimitsChange) -> Result<UsageLimits, ApiError> {
    let limit = |name, given: Option<u64>, before| {
        if !request.remove.contains(&name) {
            Ok(given.or(before))
        } else if given.is_none() {
            Ok(None)
        } else {
            Err(ApiError::invalid(
                "a request cannot both set and remove the same limit",
            ))
        }
    };

    Ok(UsageLimits {
        per_user_gpu_milli: limit(
            UsageLimitName::PerUser,
            request.per_user_gpu_milli,
            before.per_user_gpu_milli,
        )?,
        cpu_milli: limit(
            UsageLimitName::Cpus,
            request.cpu_limit_milli,
            before.cpu_milli,
        )?,
        memory_mib: limit(
            UsageLimitName::Memory,
            request.memory_limit_mib,
            before.memory_mib,
        )?,
        user_fair_share: request.user_fair_share.unwrap_or(before.user_fair_share),
    })
}

/// Returns the tenant's quota as it is with `limits`.
pub fn view_with(
    state: &State,
    tenant: &TenantName,
    pool: &PoolName,
    limits: UsageLimits,
) -> QuotaView {
    let mut view = QuotaView {
        per_user_gpu_milli: limits.per_user_gpu_milli,
        cpu_limit_milli: limits.cpu_milli,
        memory_limit_mib: limits.memory_mib,
        user_fair_share: limits.user_fair_share,
        ..quota_view(state, tenant, pool.into())
    };

    let mut used = Usage::default();
    let descendants = state.tenants().descendants(tenant);
    let live = state.live().iter().filter_map(|id| state.runs().get(id));
    for run in live.filter(|run| run.tenant == *tenant || descendants.contains(&run.tenant)) {
        if run.phase == RunPhase::Active && run.last_pool() == Some(pool) {
            used = used.plus(Usage::of_ranks(
                &run.spec,
                run.live_ranks().count() as u64,
                run.held_milli(),
            ));
        }

        let is_oversized = run.spec.pools().any(|other| other == pool)
            && run.spec.serving.is_none()
            && limits
                .excess(Usage::default(), Usage::of(&run.spec))
                .is_some();
        if is_oversized && view.oversized_runs.len() < MAX_LISTED_RUNS {
            view.oversized_runs.push(run.id.to_string());
        }
    }

    view.used_cpu_milli = limits.cpu_milli.map(|_| used.cpu_milli);
    view.used_memory_mib = limits.memory_mib.map(|_| used.memory_mib);
    view
}
