//! Converts quotas and pool settings between their HTTP and stored forms.

use crate::server::{ApiError, Identity};
use coordinator_admission::quotas::{self, QuotaDimension, UsageLimits};
use coordinator_core::commands::QuotaChange;
use coordinator_core::placement::Preemption;
use coordinator_core::state::State;
use platform_proto::http::{PreemptedView, QuotaRequest, QuotaView};
use platform_spec::{PoolName, PoolOrder, TenantName};

/// Returns a tenant's pool-wide quota, followed by one view for each GPU model that has quotas in the pool. GPU models
/// for which the tenant has neither a quota nor any usage are omitted.
pub fn quota_views(state: &State, tenant: &TenantName, pool: &PoolName) -> Vec<QuotaView> {
    let per_model = state
        .tenants()
        .models_with_quotas(pool)
        .map(|model| QuotaDimension::for_model(pool, model))
        .filter(|dimension| {
            quotas::quota_of(state.tenants(), tenant, *dimension).is_some()
                || state.used_on(tenant, *dimension) > 0
        });
    std::iter::once(QuotaDimension::from(pool))
        .chain(per_model)
        .map(|dimension| quota_view(state, tenant, dimension))
        .collect()
}

/// Returns the usage of a tenant's subtree that the topmost quotas in it cover. A parent without a quota does not
/// borrow what its descendants are guaranteed.
fn covered_milli(state: &State, tenant: &TenantName, dimension: QuotaDimension<'_>) -> u64 {
    match quotas::quota_of(state.tenants(), tenant, dimension) {
        Some(entry) => entry.quota_milli.min(state.used_on(tenant, dimension)),
        None => state
            .tenants()
            .children(Some(tenant))
            .map(|child| covered_milli(state, &child.name, dimension))
            .sum(),
    }
}

/// Builds the view of one quota entry, with the tenant's current usage, borrowing and lending.
pub fn quota_view(state: &State, tenant: &TenantName, dimension: QuotaDimension<'_>) -> QuotaView {
    let pool = dimension.pool;
    let waiting_milli = state
        .queues()
        .of_tenant(pool, tenant)
        .into_iter()
        .filter_map(|run| state.runs().get(&run))
        .filter(|run| dimension.matches_model(run.spec.gpu_model.as_deref()))
        .map(|run| run.spec.gpu_milli())
        .sum();
    let usage = state.quota_use(tenant, dimension);
    let entry = quotas::quota_of(state.tenants(), tenant, dimension);
    let used_milli = state.used_on(tenant, dimension);
    let uncovered_milli = used_milli.saturating_sub(covered_milli(state, tenant, dimension));

    let limits = match dimension.model {
        None => state.tenants().own_usage_limits(tenant, pool),
        Some(_) => UsageLimits::default(),
    };
    let reserved = state
        .limited_use(tenant, pool)
        .map(|used| used.usage(None))
        .unwrap_or_default();

    QuotaView {
        tenant: tenant.to_string(),
        pool: pool.to_string(),
        model: dimension.model.map(str::to_owned),
        gpu_milli: entry.map(|entry| entry.quota_milli),
        limit_milli: entry.and_then(|entry| entry.limit_milli),
        lend_milli: entry.and_then(|entry| entry.lend_milli),
        used_milli,
        // Recent usage, which drives fair-share ordering, is tracked per pool and not per GPU model.
        recent_milli: dimension
            .model
            .map_or_else(|| state.recent_milli(tenant, pool), |_| 0),
        borrowed_milli: usage.borrowed_milli.min(uncovered_milli),
        lent_milli: usage.lent_milli,
        waiting_milli,
        per_user_gpu_milli: limits.per_user_gpu_milli,
        cpu_limit_milli: limits.cpu_milli,
        memory_limit_mib: limits.memory_mib,
        user_fair_share: limits.user_fair_share,
        used_cpu_milli: limits.cpu_milli.map(|_| reserved.cpu_milli),
        used_memory_mib: limits.memory_mib.map(|_| reserved.memory_mib),
        ..QuotaView::default()
    }
}

pub fn change_from_http(request: &QuotaRequest) -> Result<QuotaChange, ApiError> {
    Ok(QuotaChange {
        tenant: TenantName::new(&request.tenant)?,
        pool: PoolName::new(&request.pool)?,
        model: request.model.clone(),
        gpu_milli: request.gpu_milli,
        limit_milli: request.limit_milli,
        lend_milli: request.lend_milli,
    })
}

pub fn preempted_view(state: &State, identity: &Identity, preemption: Preemption) -> PreemptedView {
    let find = |id| state.runs().get(&id);
    let tenant = |id| find(id).map_or_else(String::new, |run| run.tenant.to_string());
    PreemptedView {
        run: preemption.run.to_string(),
        name: find(preemption.run)
            .filter(|run| identity.may_see(&run.tenant))
            .map_or_else(String::new, |run| run.spec.name.clone()),
        tenant: tenant(preemption.run),
        claimant: preemption.claimant.to_string(),
        claimant_tenant: tenant(preemption.claimant),
    }
}

pub fn parse_pool_order(text: &str) -> Result<PoolOrder, ApiError> {
    PoolOrder::parse(text).ok_or_else(|| {
        ApiError::invalid(format!("invalid pool order {text:?}"))
            .allowed(PoolOrder::ALL.map(|(_, name)| name).join(", "))
    })
}
