//! Computes a waiting run's position in the scheduling order.

use crate::allocation::{Phase, PlannedUsage, ShareKey};
use coordinator_admission::gpus;
use coordinator_admission::quotas::{
    self, QuotaDimension, QuotaStatus, Tenant, tenant_and_ancestors,
};
use coordinator_core::queues::{QueuePosition, ShapeQueues, first_position};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::estimates::Position;
use platform_spec::{PoolName, TenantName};

/// Returns the run's queue position, or `None` if it is not queued.
pub fn of(state: &State, run: &Run) -> Option<Position> {
    let ahead = state.runs_ahead(run)?;
    let pool = run.spec.pool.as_ref()?;
    let (_, tenants) = state.queues().pools().find(|(name, _)| *name == pool)?;
    let planned = PlannedUsage::new(state, pool);
    let own = order_key(
        state,
        &planned,
        pool,
        &run.tenant,
        tenants.get(&run.tenant)?,
    )?;
    let before: Vec<(OrderKey, &TenantName)> = tenants
        .iter()
        .filter(|(tenant, _)| **tenant != run.tenant)
        .filter_map(|(tenant, queues)| {
            Some((order_key(state, &planned, pool, tenant, queues)?, tenant))
        })
        .filter(|(other, _)| *other < own)
        .collect();
    Some(Position {
        ahead,
        waiting: tenants
            .get(&run.tenant)?
            .values()
            .map(|queue| queue.len() as u64)
            .sum(),
        turn: before.len() as u64 + 1,
        turns: tenants.len() as u64,
        why: before
            .iter()
            .max()
            .map(|(key, tenant)| explain_order(state, pool, (key.0, tenant), (own.0, &run.tenant))),
    })
}

type OrderKey = (QuotaTier, ShareKey, QueuePosition);

/// Whether a tenant's first waiting run is within quota, must borrow, or would exceed a hard GPU limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaTier {
    Guaranteed,
    Borrows,
    OverLimit,
}

impl QuotaTier {
    fn phase(self) -> Phase {
        match self {
            Self::Guaranteed => Phase::Guaranteed,
            Self::Borrows | Self::OverLimit => Phase::Borrowing,
        }
    }
}

/// Explains why tenant `first` goes before `own`: by quota status, or by usage of their tenant tree branches.
fn explain_order(
    state: &State,
    pool: &PoolName,
    (status, first): (QuotaTier, &TenantName),
    (own_status, own): (QuotaTier, &TenantName),
) -> String {
    if status < own_status {
        return match status {
            QuotaTier::Guaranteed => format!("{first} goes first: its request is within its quota"),
            _ => format!("{first} goes first: {own} is at its GPU limit"),
        };
    }
    let path = |tenant| -> Vec<&Tenant> {
        let mut path: Vec<&Tenant> = tenant_and_ancestors(state.tenants(), tenant).collect();
        path.reverse();
        path
    };
    let (first_path, own_path) = (path(first), path(own));
    let fork = first_path
        .iter()
        .zip(&own_path)
        .find(|(a, b)| a.name != b.name);
    let Some((branch, own_branch)) = fork else {
        return format!("{first} goes first: its run was submitted earlier");
    };
    let named = if branch.name == *first {
        first.to_string()
    } else {
        format!("{first} of {}", branch.name)
    };
    let phase = status.phase();
    format!(
        "{named} goes first: {} {}, and {} {}",
        branch.name,
        describe_usage(state, pool, branch, phase),
        own_branch.name,
        describe_usage(state, pool, own_branch, phase)
    )
}

/// Describes the inputs to a subtree's fair share: usage and quota, plus recent usage and weight when borrowing.
fn describe_usage(state: &State, pool: &PoolName, branch: &Tenant, phase: Phase) -> String {
    let quota_milli = branch.quotas.get(pool).map_or(0, |quota| quota.quota_milli);
    let held = state.used_milli(&branch.name, pool);
    if phase == Phase::Guaranteed && quota_milli > 0 {
        return format!("holds {} of its {} GPUs", gpus(held), gpus(quota_milli));
    }
    let mut text = format!("holds {}", gpus(held));
    if state.policy().fair_share_half_life_ms > 0 {
        let recent = state.recent_milli(&branch.name, pool);
        text.push_str(&format!(" and held {} recently", gpus(recent)));
    }
    let own = [
        (quota_milli > 0).then(|| format!("quota {}", gpus(quota_milli))),
        (branch.weight > 1).then(|| format!("weight {}", branch.weight)),
    ];
    let own: Vec<String> = own.into_iter().flatten().collect();
    if !own.is_empty() {
        text.push_str(&format!(" ({})", own.join(", ")));
    }
    text
}

/// Returns a tenant's sort key: its first run's quota status, its fair share, and that run's queue position.
fn order_key(
    state: &State,
    planned: &PlannedUsage<'_>,
    pool: &PoolName,
    tenant: &TenantName,
    queues: &ShapeQueues,
) -> Option<OrderKey> {
    let first = first_position(queues)?;
    let spec = &state.runs().get(&first.run())?.spec;
    let requested = spec.gpu_milli();
    let status_on = |dimension: QuotaDimension<'_>| {
        let used = |name: &TenantName| state.used_on(name, dimension);
        match quotas::quota_status(state.tenants(), dimension, tenant, requested, used) {
            QuotaStatus::Guaranteed => QuotaTier::Guaranteed,
            QuotaStatus::Borrows { .. } => QuotaTier::Borrows,
            QuotaStatus::OverLimit { .. } => QuotaTier::OverLimit,
        }
    };
    // For each acceptable GPU model, find the most restrictive quota. Then use the least restricted model.
    let variants = state.demand_variants(spec);
    let statuses = variants
        .iter()
        .filter_map(|variant| state.dimensions(pool, variant).map(status_on).max());
    let status = statuses.min()?;
    Some((status, planned.share_key(tenant, status.phase()), first))
}
