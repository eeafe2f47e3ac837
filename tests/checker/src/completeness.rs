//! What a plan leaves undone: nothing that may start and fits, in whichever of its pools, nobody owed put
//! behind one that borrows, no room taken that is kept. Who starts in a later pool is judged in those before
//! as if it waited there.

use crate::allocations::{Allocations, AppliedPlacements};
use crate::eligibility::check_quota;
use crate::fit::RankRequest;
use crate::preemptors::{PendingPreemptions, check_nominated_capacity};
use crate::quota_tree::QuotaTree;
use crate::{Violation, ordering};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::{MAX_BLOCKED_QUEUES, MAX_PLACEMENTS, Plan};
use platform_spec::{NodeName, PoolName, RunId, TenantName};
use std::collections::BTreeSet;

/// Judges what still waits after the plan.
pub fn check(
    state: &State,
    plan: &Plan,
    placed: &AppliedPlacements<'_>,
    pending: &PendingPreemptions<'_>,
    violations: &mut Vec<Violation>,
) {
    check_nominated_capacity(state, placed, pending, violations);
    // It was cut at its bound: the next one goes on.
    if plan.placements.len() >= MAX_PLACEMENTS {
        return;
    }
    for run in state.runs().values() {
        if !may_start(state, run) {
            continue;
        }
        let pool_count = pools_to_check(run, placed, pending);
        for (choice, pool) in run.spec.pools().enumerate().take(pool_count) {
            ordering::check(state, run, (choice, pool), placed, violations);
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

/// In how many of its pools, from the first on, a run might have started and did not: in those before the
/// one where it does, and where others are stopping for it in the first alone.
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

/// Whether a run waits, and nothing holds it back.
pub fn may_start(state: &State, run: &Run) -> bool {
    run.phase == RunPhase::Queued && !crate::eligibility::is_blocked(state, run)
}

/// What makes two runs of a tenant equal but for their priority.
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
        && a.time_limit_ms == b.time_limit_ms
        && (a.nodes, a.cpu_milli, a.memory_mib, a.preemptible, &a.model)
            == (b.nodes, b.cpu_milli, b.memory_mib, b.preemptible, &b.model)
        && a.image.is_some() == b.image.is_some()
}

/// How many different shapes a tenant has waiting: at a bound of them a pass gives up.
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

/// Nodes with devices that the plan keeps for others than this run.
pub fn nodes_reserved_for_others<'p>(run: &Run, plan: &'p Plan) -> BTreeSet<&'p NodeName> {
    plan.reservations
        .iter()
        .filter(|reservation| reservation.run != run.id)
        .flat_map(|reservation| &reservation.ranks)
        .map(|rank| &rank.node)
        .collect()
}

/// What is wrong with it that a run waits which might be tried like this.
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
    // Who awaits devices counts on each model that it may come to hold.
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
    // A claimant may be kept any node where one of its members could go, and no more than it has.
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
        // Who names a pool first goes before those who fall back on it, borrowing or not.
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
