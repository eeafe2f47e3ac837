//! What a plan leaves undone: nothing that may start and fits, in whichever of its pools, nobody owed put
//! behind one that borrows, no room taken that is kept. Who starts in a later pool is judged in those before
//! as if it waited there.

use crate::allocations::{Books, Placed};
use crate::eligibility::why_not;
use crate::fit::Ask;
use crate::preemptors::{Claims, judge_kept_room};
use crate::quota_tree::Tree;
use crate::{Violation, ordering};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::{MOST_LINES_REFUSED, MOST_PLACEMENTS, Plan};
use platform_spec::{NodeName, PoolName, RunId, TenantName};
use std::collections::BTreeSet;

/// Judges what still waits after the plan.
pub fn judge(
    state: &State,
    plan: &Plan,
    placed: &Placed<'_>,
    claims: &Claims<'_>,
    violations: &mut Vec<Violation>,
) {
    judge_kept_room(state, placed, claims, violations);
    // It was cut at its bound: the next one goes on.
    if plan.placements.len() >= MOST_PLACEMENTS {
        return;
    }
    for run in state.runs().values() {
        if !may_start(state, run) {
            continue;
        }
        let open = pools_open(run, placed, claims);
        for (choice, pool) in run.spec.pools().enumerate().take(open) {
            ordering::judge(state, run, (choice, pool), placed, violations);
            if shapes_waiting(state, run, (choice, pool)) < MOST_LINES_REFUSED {
                let waiting = (state, plan, placed, claims);
                let ask = Ask::of(run, state.policy()).in_pool(pool);
                let ways = ask.each_way(state);
                let mut found = ways
                    .iter()
                    .filter_map(|ask| judge_waiting(waiting, (run, choice, pool), ask));
                violations.extend(found.next());
            }
        }
    }
}

/// In how many of its pools, from the first on, a run might have started and did not: in those before the
/// one where it does, and where others are stopping for it in the first alone.
fn pools_open(run: &Run, placed: &Placed<'_>, claims: &Claims<'_>) -> usize {
    if let Some(choice) = placed.choices.get(&run.id) {
        return *choice;
    }
    match claims.awaited.get(&run.id) {
        Some((_, victims)) if !victims.is_empty() => 1,
        _ => run.spec.pools().count(),
    }
}

/// Whether a run waits, and nothing holds it back.
pub fn may_start(state: &State, run: &Run) -> bool {
    run.phase == RunPhase::Queued && !crate::eligibility::is_held(state, run)
}

/// What makes two runs of a tenant equal but for their priority.
fn alike(one: &Run, other: &Run) -> bool {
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
fn shapes_waiting(state: &State, run: &Run, (choice, pool): (usize, &PoolName)) -> usize {
    let mut distinct: Vec<&Run> = Vec::new();
    for other in state.runs().values() {
        if may_start(state, other)
            && other.tenant == run.tenant
            && other.spec.pools().nth(choice) == Some(pool)
            && !distinct.iter().any(|known| alike(known, other))
        {
            distinct.push(other);
        }
    }
    distinct.len()
}

/// Nodes with devices that the plan keeps for others than this run.
pub fn reserved_from<'p>(run: &Run, plan: &'p Plan) -> BTreeSet<&'p NodeName> {
    plan.reservations
        .iter()
        .filter(|reservation| reservation.run != run.id)
        .flat_map(|reservation| &reservation.members)
        .map(|member| &member.node)
        .collect()
}

/// What is wrong with it that a run waits which might be tried like this.
fn judge_waiting(
    (state, plan, placed, claims): (&State, &Plan, &Placed<'_>, &Claims<'_>),
    (run, choice, pool): (&Run, usize, &PoolName),
    ask: &Ask<'_>,
) -> Option<Violation> {
    let tree = Tree::new(state.tenants(), pool, None);
    let awaited: Vec<&Run> = claims
        .awaited
        .values()
        .map(|(claimant, _)| *claimant)
        .filter(|claimant| {
            claimant.spec.pool.as_ref() == Some(pool)
                && claimant.id != run.id
                && !placed.is_in(claimant, pool)
        })
        .collect();
    let granted =
        |model: Option<&str>, name: &TenantName| placed.books.used_milli(name, pool, model);
    // Who awaits devices counts on each model that it may come to hold.
    let used = |model: Option<&str>, name: &TenantName| {
        let more = awaited
            .iter()
            .filter(|claimant| tree.is_below(&claimant.tenant, name))
            .map(|claimant| Ask::of(claimant, state.policy()))
            .filter(|ask| model.is_none_or(|model| ask.accepts_model(model)))
            .map(|ask| ask.total_milli());
        granted(model, name) + more.sum::<u64>()
    };
    let reserved = reserved_from(run, plan);
    // A claimant may be kept any node where one of its members could go, and no more than it has.
    let kept: usize = awaited
        .iter()
        .map(|claimant| claimant.spec.nodes as usize)
        .sum();
    let may_start = why_not(state, run, ask, &placed.books, &used, &granted);
    let room = |books: &Books<'_>| {
        let mut fitting = ask.fitting(state, books);
        fitting.retain(|node| !reserved.contains(node));
        fitting.len().saturating_sub(kept)
    };
    let members = run.spec.nodes;
    match may_start {
        Err(_) => None,
        Ok(_) if room(&placed.books) >= members as usize => Some(Violation::IdleWhileItFits {
            run: run.id,
            fitting: room(&placed.books),
            members,
        }),
        Ok(true) => None,
        // Who names a pool first goes before those who fall back on it, borrowing or not.
        Ok(false) if choice > 0 => None,
        Ok(false) => {
            let borrowing: BTreeSet<RunId> = placed
                .runs
                .iter()
                .filter(|(id, borrows)| {
                    let claims = state.runs().get(id).is_some_and(|run| run.has_claim);
                    **borrows && !claims
                })
                .map(|(id, _)| *id)
                .collect();
            let fitting = room(&placed.books.without(&borrowing));
            let is_passed = !borrowing.is_empty() && fitting >= members as usize;
            is_passed.then_some(Violation::BorrowedBefore {
                run: run.id,
                fitting,
                members,
            })
        }
    }
}
