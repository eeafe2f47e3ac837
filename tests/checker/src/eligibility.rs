//! Decides whether a queued run may start, given its retry back-off, budgets and quotas.

use crate::Violation;
use crate::allocations::Allocations;
use crate::fit::RankRequest;
use crate::quota_tree::{QuotaStatus, QuotaTree};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, QUOTAS_LEVEL, TenantName};

/// Checks a request against the quotas and returns whether it borrows. `granted` (allocated GPUs) is used for lending
/// limits. `used`, which may also count runs waiting for a preemption, is used for guarantees and usage limits.
pub fn check_quota(
    state: &State,
    run: &Run,
    request: &RankRequest<'_>,
    allocations: &Allocations<'_>,
    used: ModelUsageFn<'_>,
    granted: ModelUsageFn<'_>,
) -> Result<bool, Violation> {
    let Some(pool) = request.pool() else {
        return Ok(false);
    };
    let mut borrows = borrows_host_resources(state, run, pool);
    for model in request.dimensions(state) {
        let tree = QuotaTree::new(state.tenants(), pool, model);
        let used = |name: &TenantName| used(model, name);
        let granted = |name: &TenantName| granted(model, name);
        let idle_milli = allocations.idle_milli(pool, model);
        borrows |= check_quota_dimension(
            &tree,
            run,
            request.total_milli(),
            idle_milli,
            &used,
            &granted,
        )?;
    }
    Ok(borrows)
}

/// Whether a run reserves CPUs or memory without a GPU, in a pool with quotas.
pub fn borrows_host_resources(state: &State, run: &Run, pool: &PoolName) -> bool {
    let request = RankRequest::new(run, state.policy());
    let reserves_some =
        request.cpu_milli() + request.node_memory_mib() > 0 || state.provisioning(pool).is_some();
    let has_quotas = state
        .tenants()
        .values()
        .any(|tenant| tenant.quotas.contains_key(pool) || tenant.model_quotas.contains_key(pool));
    state.rules() >= QUOTAS_LEVEL
        && request.devices() == 0
        && run.spec.serving.is_none()
        && reserves_some
        && has_quotas
}

/// Returns a tenant's usage in milli-GPUs, optionally of one GPU model.
pub type ModelUsageFn<'u> = &'u dyn Fn(Option<&str>, &TenantName) -> u64;

fn check_quota_dimension(
    tree: &QuotaTree<'_>,
    run: &Run,
    requested_milli: u64,
    idle_milli: u64,
    used: &dyn Fn(&TenantName) -> u64,
    granted: &dyn Fn(&TenantName) -> u64,
) -> Result<bool, Violation> {
    match tree.status_after(&run.tenant, requested_milli, used) {
        QuotaStatus::Guaranteed => Ok(false),
        QuotaStatus::OverLimit {
            tenant,
            used_milli,
            limit_milli,
        } => Err(Violation::OverLimit {
            run: run.id,
            tenant,
            used_milli,
            requested_milli,
            limit_milli,
        }),
        QuotaStatus::Borrows(borrowed_milli) if !run.spec.preemptible => {
            Err(Violation::NonPreemptibleBorrows {
                run: run.id,
                borrowed_milli,
            })
        }
        QuotaStatus::Borrows(_) => {
            let unlendable_milli = tree.unlendable_milli(&run.tenant, granted);
            if unlendable_milli > 0 && requested_milli + unlendable_milli > idle_milli {
                return Err(Violation::OverLendingLimit {
                    run: run.id,
                    requested_milli,
                    idle_milli,
                    unlendable_milli,
                });
            }
            Ok(true)
        }
    }
}

/// Whether a queued run is blocked by a retry back-off, a prefetch or an exhausted budget.
pub(crate) fn is_blocked(state: &State, run: &Run) -> bool {
    run.held_until_us
        .is_some_and(|at_us| at_us > state.time_us())
        || run.prefetch.is_some()
        || state.is_budget_blocked(&run.tenant, &run.spec)
}
