//! Checks the queue order within a tenant: by pool preference, then priority, then submission time in FIFO pools. A run
//! must not be overtaken by a later run that requests at least as much.

use crate::Violation;
use crate::allocations::AppliedPlacements;
use crate::eligibility::borrows_host_resources;
use crate::usage_limits::is_ahead_by_share;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::{PoolName, PoolOrder, WorkloadSpec};

/// Checks that no run behind `run` in the queue was placed in the pool instead of it.
pub fn check(
    state: &State,
    plan: &Plan,
    run: &Run,
    (choice, pool): (usize, &PoolName),
    placed: &AppliedPlacements<'_>,
    violations: &mut Vec<Violation>,
) {
    let by = placed.choices.iter().find_map(|(id, other_choice)| {
        let other = state.runs().get(id)?;
        let is_overtaken = !other.has_claim
            && run.tenant == other.tenant
            && placed.is_in(other, pool)
            && (choice < *other_choice
                || choice == *other_choice && is_ahead_of(state, plan, pool, run, other))
            && (!borrows_host_resources(state, run, pool)
                || borrows_host_resources(state, other, pool))
            && requests_no_more(run, other);
        is_overtaken.then_some(other.id)
    });
    if let Some(by) = by {
        violations.push(Violation::Overtaken { run: run.id, by });
    }
}

fn is_ahead_of(state: &State, plan: &Plan, pool: &PoolName, run: &Run, other: &Run) -> bool {
    let order = state
        .pools()
        .get(pool)
        .map_or(PoolOrder::Fifo, |pool| pool.order);
    run.spec.priority > other.spec.priority
        || (run.spec.priority == other.spec.priority
            && order == PoolOrder::Fifo
            && is_ahead_by_share(state, plan, pool, run, other).unwrap_or(run.id < other.id))
}

/// Whether `run` could start wherever and whenever `other` can.
fn requests_no_more(run: &Run, other: &Run) -> bool {
    let (a, b) = (&run.spec, &other.spec);
    let gpus = |spec: &WorkloadSpec| match spec.gpu_share_milli {
        Some(_) => 1,
        None => spec.gpus.unwrap_or(0),
    };
    // Compare time limits too: a shorter run may fit in before a reservation starts, where a longer run does not.
    let ends_no_later = match (run.time_limit_ms(), other.time_limit_ms()) {
        (_, None) => true,
        (None, Some(_)) => false,
        (Some(a), Some(b)) => a <= b,
    };
    (&a.gpu_model, &a.model, a.preemptible, a.image.is_some())
        == (&b.gpu_model, &b.model, b.preemptible, b.image.is_some())
        && (a.gpu_share_milli.is_some(), a.gpu_memory_mib)
            == (b.gpu_share_milli.is_some(), b.gpu_memory_mib)
        && a.gpu_share_milli <= b.gpu_share_milli
        && a.accounting == b.accounting
        && gpus(a) <= gpus(b)
        && a.nodes <= b.nodes
        && a.cpu_milli.unwrap_or(0) <= b.cpu_milli.unwrap_or(0)
        && a.memory_mib.unwrap_or(0) <= b.memory_mib.unwrap_or(0)
        && ends_no_later
}
