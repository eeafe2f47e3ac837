//! Checks that a plan leaves no run queued that it should place: no eligible run fits in any of its pools, no borrowing
//! run overtakes a run within quota, and no run takes capacity that a preemption frees for another. A run placed in a
//! fallback pool is checked as if it were still queued in its preferred pools.

use crate::allocations::{Allocations, AppliedPlacements};
use crate::eligibility::check_quota;
use crate::fit::RankRequest;
use crate::preemptors::{PendingPreemptions, check_nominated_capacity};
use crate::quota_tree::QuotaTree;
use crate::usage_limits::Holdings;
use crate::{Violation, ordering};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::{MAX_BLOCKED_QUEUES, MAX_PLACEMENTS, Plan};
use platform_spec::{NodeName, PoolName, RunId, TenantName};
use std::collections::BTreeSet;

/// Checks every run that the plan leaves queued or places in a fallback pool.
pub fn check(
    state: &State,
    plan: &Plan,
    placed: &AppliedPlacements<'_>,
    pending: &PendingPreemptions<'_>,
    violations: &mut Vec<Violation>,
) {
    let holdings = Holdings::upper_bound(state, plan);
    check_nominated_capacity(state, placed, pending, &holdings, violations);
    // Skip the check if the plan hit the placement limit, because it may leave runs for the next plan.
    if plan.placements.len() >= MAX_PLACEMENTS {
        return;
    }
    for run in state.runs().values() {
        if !may_start(state, run) {
            continue;
        }
        let pool_count = pools_to_check(run, placed, pending);
        for (choice, pool) in run.spec.pools().enumerate().take(pool_count) {
            if holdings.exceeded(run, pool).is_some()
                || is_at_pipeline_limit(state, run, pool, &placed.allocations)
            {
                continue;
            }
            ordering::check(state, plan, run, (choice, pool), placed, violations);
            if queued_shape_count(state, run, (choice, pool)) < MAX_BLOCKED_QUEUES {
                let waiting = (state, plan, placed, pending);
                let request = RankRequest::new(run, state.policy()).in_pool(pool);
                let variants = request.split_by_model(state);
                let mut found = variants
                    .iter()
                    .filter_map(|request| check_queued_run(waiting, (run, choice, pool), request));
                violations.extend(found.next());
            }
        }
    }
}

/// Whether the run is a pipeline, and pipelines already have half of a provisioned pool's nodes.
fn is_at_pipeline_limit(
    state: &State,
    run: &Run,
    pool: &PoolName,
    allocations: &Allocations<'_>,
) -> bool {
    let is_pipeline = |id: RunId| state.runs()[&id].spec.launch.pipeline.is_some();
    let Some(settings) = state.provisioning(pool).filter(|_| is_pipeline(run.id)) else {
        return false;
    };
    let nodes = state
        .nodes()
        .values()
        .filter(|node| node.description.pool == *pool);
    let held = nodes.flat_map(|node| allocations.on_node(&node.description.name));
    held.filter(|held| is_pipeline(held.run)).count() >= settings.max_nodes as usize / 2
}

/// Returns how many leading entries of the run's pool list to check: those before the pool where it was placed. For a
/// run that is waiting for its preemption victims to stop, only the first pool is checked.
fn pools_to_check(
    run: &Run,
    placed: &AppliedPlacements<'_>,
    pending: &PendingPreemptions<'_>,
) -> usize {
    if let Some(choice) = placed.choices.get(&run.id) {
        return *choice;
    }
    match pending.preemptors.get(&run.id) {
        Some((_, victims)) if !victims.is_empty() => 1,
        _ => run.spec.pools().count(),
    }
}

/// Whether the run is queued and not blocked by a retry back-off or an exhausted budget.
pub fn may_start(state: &State, run: &Run) -> bool {
    run.phase == RunPhase::Queued && !crate::eligibility::is_blocked(state, run)
}

/// Whether two runs have the same tenant and resource request, ignoring priority.
fn has_same_shape(one: &Run, other: &Run) -> bool {
    let (a, b) = (&one.spec, &other.spec);
    one.tenant == other.tenant
        && (
            &a.pool,
            a.gpus,
            a.gpu_share_milli,
            a.gpu_memory_mib,
            &a.gpu_model,
        ) == (
            &b.pool,
            b.gpus,
            b.gpu_share_milli,
            b.gpu_memory_mib,
            &b.gpu_model,
        )
        && one.time_limit_ms() == other.time_limit_ms()
        && a.accounting == b.accounting
        && (a.nodes, a.cpu_milli, a.memory_mib, a.preemptible, &a.model)
            == (b.nodes, b.cpu_milli, b.memory_mib, b.preemptible, &b.model)
        && a.image.is_some() == b.image.is_some()
}

/// Counts the distinct resource requests of the tenant's queued runs. The planner limits how many it tries per pass.
fn queued_shape_count(state: &State, run: &Run, (choice, pool): (usize, &PoolName)) -> usize {
    let mut distinct: Vec<&Run> = Vec::new();
    for other in state.runs().values() {
        if may_start(state, other)
            && other.tenant == run.tenant
            && other.spec.pools().nth(choice) == Some(pool)
            && !distinct.iter().any(|known| has_same_shape(known, other))
        {
            distinct.push(other);
        }
    }
    distinct.len()
}

pub fn nodes_reserved_for_others<'p>(run: &Run, plan: &'p Plan) -> BTreeSet<&'p NodeName> {
    plan.reservations
        .iter()
        .filter(|reservation| reservation.run != run.id)
        .flat_map(|reservation| &reservation.ranks)
        .map(|rank| &rank.node)
        .collect()
}

/// Returns a violation if the queued run should have been placed with this request.
fn check_queued_run(
    (state, plan, placed, is_preemptor): (
        &State,
        &Plan,
        &AppliedPlacements<'_>,
        &PendingPreemptions<'_>,
    ),
    (run, choice, pool): (&Run, usize, &PoolName),
    request: &RankRequest<'_>,
) -> Option<Violation> {
    let tree = QuotaTree::new(state.tenants(), pool, None);
    let preemptors: Vec<&Run> = is_preemptor
        .preemptors
        .values()
        .map(|(preemptor, _)| *preemptor)
        .filter(|preemptor| {
            preemptor.spec.pool.as_ref() == Some(pool)
                && preemptor.id != run.id
                && !placed.is_in(preemptor, pool)
        })
        .collect();
    let granted =
        |model: Option<&str>, name: &TenantName| placed.allocations.used_milli(name, pool, model);
    // Count a run that is waiting for preempted runs to stop against the quota of every GPU model it accepts.
    let used = |model: Option<&str>, name: &TenantName| {
        let more = preemptors
            .iter()
            .filter(|preemptor| tree.is_below(&preemptor.tenant, name))
            .map(|preemptor| RankRequest::new(preemptor, state.policy()))
            .filter(|request| model.is_none_or(|model| request.accepts_model(model)))
            .map(|request| request.total_milli());
        granted(model, name) + more.sum::<u64>()
    };
    let reserved = nodes_reserved_for_others(run, plan);
    // Assume that each rank of a pending preemptor takes a whole node, because its exact placement is unknown.
    let nominated_nodes: usize = preemptors
        .iter()
        .map(|preemptor| preemptor.spec.nodes as usize)
        .sum();
    let may_start = check_quota(state, run, request, &placed.allocations, &used, &granted);
    let available_nodes = |allocations: &Allocations<'_>| {
        let mut fitting = request.fitting_nodes(state, allocations);
        fitting.retain(|node| !reserved.contains(node));
        fitting.len().saturating_sub(nominated_nodes)
    };
    let ranks = run.spec.nodes;
    match may_start {
        Err(_) => None,
        Ok(_) if available_nodes(&placed.allocations) >= ranks as usize => {
            Some(Violation::MissedPlacement {
                run: run.id,
                fitting: available_nodes(&placed.allocations),
                ranks,
            })
        }
        Ok(true) => None,
        // A run that falls back to this pool may be overtaken by any run that prefers the pool, even a borrowing run.
        Ok(false) if choice > 0 => None,
        Ok(false) => {
            let borrowing: BTreeSet<RunId> = placed
                .runs
                .iter()
                .filter(|(id, borrows)| {
                    let is_preemptor = state.runs().get(id).is_some_and(|run| run.has_claim);
                    **borrows && !is_preemptor
                })
                .map(|(id, _)| *id)
                .collect();
            let fitting = available_nodes(&placed.allocations.without(&borrowing));
            let is_overtaken = !borrowing.is_empty() && fitting >= ranks as usize;
            is_overtaken.then_some(Violation::BorrowerPlacedFirst {
                run: run.id,
                fitting,
                ranks,
            })
        }
    }
}
