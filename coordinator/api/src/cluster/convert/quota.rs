//! Converts quotas and pool settings between their HTTP and stored forms.

use crate::server::ApiError;
use coordinator_admission::quotas::{self, Meter};
use coordinator_core::placement::Preemption;
use coordinator_core::state::State;
use platform_proto::http::{PreemptedView, QuotaView};
use platform_spec::{PoolName, PoolOrder, TenantName};

/// A tenant's lines in a pool as clients read them: that over all models, and of each model for which
/// it has a line or holds devices that others have one for.
pub fn quota_views(state: &State, tenant: &TenantName, pool: &PoolName) -> Vec<QuotaView> {
    let of_models = state
        .tenants()
        .metered_models(pool)
        .map(|model| Meter::of_model(pool, model))
        .filter(|meter| {
            quotas::line(state.tenants(), tenant, *meter).is_some()
                || state.used_on(tenant, *meter) > 0
        });
    std::iter::once(Meter::from(pool))
        .chain(of_models)
        .map(|meter| quota_view(state, tenant, meter))
        .collect()
}

/// One such line, with what its tenant holds, borrows and lends now.
pub fn quota_view(state: &State, tenant: &TenantName, meter: Meter<'_>) -> QuotaView {
    let pool = meter.pool;
    let waiting_milli = state
        .queues()
        .of_tenant(pool, tenant)
        .into_iter()
        .filter_map(|run| state.runs().get(&run))
        .filter(|run| meter.is_open_to(run.spec.gpu_model.as_deref()))
        .map(|run| run.spec.gpu_milli())
        .sum();
    let use_of_line = state.use_of_line(tenant, meter);
    let line = quotas::line(state.tenants(), tenant, meter);
    QuotaView {
        tenant: tenant.to_string(),
        pool: pool.to_string(),
        model: meter.model.map(str::to_owned),
        gpu_milli: line.map(|line| line.quota_milli),
        limit_milli: line.and_then(|line| line.limit_milli),
        lend_milli: line.and_then(|line| line.lend_milli),
        used_milli: state.used_on(tenant, meter),
        // What was held of late is remembered of a pool, for the turns, and of no model.
        recent_milli: meter
            .model
            .map_or_else(|| state.recent_milli(tenant, pool), |_| 0),
        borrowed_milli: use_of_line.borrowed_milli,
        lent_milli: use_of_line.lent_milli,
        waiting_milli,
        preempts: Vec::new(),
    }
}

/// A run that gives way, as clients read it.
pub fn preempted_view(state: &State, preemption: Preemption) -> PreemptedView {
    let find = |id| state.runs().get(&id);
    let tenant = |id| find(id).map_or_else(String::new, |run| run.tenant.to_string());
    PreemptedView {
        run: preemption.run.to_string(),
        name: find(preemption.run).map_or_else(String::new, |run| run.spec.name.clone()),
        tenant: tenant(preemption.run),
        claimant: preemption.claimant.to_string(),
        claimant_tenant: tenant(preemption.claimant),
    }
}

/// The order of a pool, as clients write it.
pub fn pool_order(text: &str) -> Result<PoolOrder, ApiError> {
    PoolOrder::parse(text).ok_or_else(|| {
        ApiError::invalid(format!("order {text:?} is not one of a pool"))
            .allowed(PoolOrder::ALL.map(|(_, name)| name).join(", "))
    })
}
