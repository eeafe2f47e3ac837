//! Applies proposed quotas and settings to a replay's initial state, validated by the production commands.

use coordinator_admission::Rejection;
use coordinator_core::commands::{self, Command, ParentChange, QuotaChange};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use platform_spec::{PoolName, PoolOrder, TenantName};

/// Proposed settings. Omitted settings keep their current value.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ProposedChanges {
    /// Quota entries, each replacing the tenant's entry in that pool.
    pub quotas: Vec<QuotaChange>,
    pub weights: Vec<(TenantName, u32)>,
    pub pools: Vec<PoolChange>,
    /// Minimum run time before an attempt can be preempted.
    pub minimum_run_ms: Option<u64>,
    /// Wait time after which devices are reserved for a run that does not fit.
    pub reservation_after_ms: Option<u64>,
    pub fair_share_half_life_ms: Option<u64>,
}

/// Proposed queue ordering for a pool.
#[derive(Debug, Clone, PartialEq)]
pub struct PoolChange {
    pub pool: PoolName,
    pub order: Option<PoolOrder>,
    /// Wait time after which a run moves to the front of the queue, regardless of the pool's ordering.
    pub age_bound_ms: Option<u64>,
}

/// Applies `changes` to the initial state. Rejected commands are retried, because raising one quota may require
/// lowering another first. Returns the first rejection once retries make no progress.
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
