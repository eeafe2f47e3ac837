//! Quotas and settings proposed in place of today's, put onto what a replay begins with by the very
//! commands that would set them, so that what the platform would refuse is refused here.

use coordinator_admission::Rejection;
use coordinator_core::commands::{self, Command, ParentChange, QuotaChange};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use platform_spec::{PoolName, PoolOrder, TenantName};

/// What is proposed; what is not named stays as it is.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ProposedChanges {
    /// Lines, each in place of the one that the tenant has in the pool.
    pub quotas: Vec<QuotaChange>,
    /// Tenants and their part beside their siblings.
    pub weights: Vec<(TenantName, u32)>,
    /// Pools.
    pub pools: Vec<PoolChange>,
    /// How long an attempt is left alone before it may be stopped.
    pub minimum_run_ms: Option<u64>,
    /// How long a run may find no room before devices are kept for it.
    pub reservation_after_ms: Option<u64>,
    /// After how long what a tenant held counts half as much in its turns.
    pub fair_share_half_life_ms: Option<u64>,
}

/// How a pool orders its runs.
#[derive(Debug, Clone, PartialEq)]
pub struct PoolChange {
    /// Pool.
    pub pool: PoolName,
    /// Order.
    pub order: Option<PoolOrder>,
    /// Age bound.
    pub age_bound_ms: Option<u64>,
}

/// A frame with the changes made.
///
/// # Errors
///
/// The first refusal of the platform's own, once no order of the changes gets past it: what one tenant
/// is to have more may have to be taken from another first.
pub fn propose(initial_state: State, changes: &ProposedChanges) -> Result<State, Rejection> {
    let now_us = initial_state.time_us();
    let mut sim = DryRun::new(initial_state, now_us);
    let mut pending = commands(&sim, changes);
    loop {
        let before = pending.len();
        let mut rejected = Vec::new();
        let mut first_error = None;
        for command in pending {
            let events = sim.apply(command.clone());
            if let Some(Event::Rejected { refusal: rejection }) = events.into_iter().next() {
                first_error.get_or_insert(rejection);
                rejected.push(command);
            }
        }
        match first_error {
            None => break,
            Some(rejection) if rejected.len() == before => return Err(rejection),
            Some(_) => pending = rejected,
        }
    }
    Ok(sim.into_parts().0.replay_baseline(now_us))
}

fn commands(sim: &DryRun, changes: &ProposedChanges) -> Vec<Command> {
    let mut commands: Vec<Command> = changes
        .weights
        .iter()
        .map(|(tenant, weight)| {
            Command::SetTenant(commands::SetTenant {
                tenant: tenant.clone(),
                parent: ParentChange::Keep,
                weight: Some(*weight),
            })
        })
        .collect();
    commands.extend(
        changes
            .quotas
            .iter()
            .map(|quota| Command::SetQuota(quota.clone())),
    );
    commands.extend(changes.pools.iter().map(|pool| {
        Command::SetPool(commands::SetPool {
            pool: pool.pool.clone(),
            description: None,
            order: pool.order,
            age_bound_ms: pool.age_bound_ms,
            must_exist: Some(true),
        })
    }));
    let mut policy = sim.state().policy().clone();
    if let Some(minimum_run_ms) = changes.minimum_run_ms {
        policy.minimum_run_ms = minimum_run_ms;
    }
    if let Some(reservation_after_ms) = changes.reservation_after_ms {
        policy.reservation_after_ms = reservation_after_ms;
    }
    if let Some(half_life_ms) = changes.fair_share_half_life_ms {
        policy.fair_share_half_life_ms = half_life_ms;
    }
    if policy != *sim.state().policy() {
        commands.push(Command::SetPolicy(commands::SetPolicy {
            policy: Box::new(policy),
        }));
    }
    commands
}
