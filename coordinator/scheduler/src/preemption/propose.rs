//! Proposes preemptions for the runs that a scheduling pass could not place.

use super::holders::PreemptionContext;
use super::occupancy::Occupancy;
use super::victims::VictimSearch;
use crate::allocation::{Nomination, PlannedUsage};
use crate::backfill::Reservation;
use crate::candidates::MAX_PREEMPTORS;
use crate::pipeline_limit;
use crate::plan::Plan;
use coordinator_admission::quotas::{MaxBorrowed, QuotaDimension};
use coordinator_core::placement::Preemption;
use coordinator_core::state::State;
use platform_spec::{PoolName, RunId, TenantName};
use std::collections::{BTreeMap, VecDeque};

/// Proposes runs to preempt for each blocked run, avoiding nodes held for preemptors or for runs within quota.
///
/// Returns whether any run is preempted for a quota or a priority, as opposed to fair share or a time slice.
pub fn propose<'a>(
    state: &'a State,
    pool: &'a PoolName,
    (blocked, nominated): (&[RunId], &'a BTreeMap<RunId, Nomination>),
    (reserved, occupancy): (&'a [Reservation], &mut Occupancy),
    now_us: u64,
    plan: &mut Plan,
) -> bool {
    if blocked.is_empty() || state.is_shrinking(pool) {
        return false;
    }
    let mut context = PreemptionContext::of(state, pool, std::mem::take(occupancy));
    for (id, nomination) in nominated {
        let Some(run) = state.runs().get(id) else {
            continue;
        };
        // The GPU model is not chosen yet, so count the run against every GPU model that it accepts.
        let requested = run.spec.gpu_milli();
        let open = state
            .tenants()
            .models_with_quotas(pool)
            .filter(|model| {
                QuotaDimension::for_model(pool, model).matches_model(run.spec.gpu_model.as_deref())
            })
            .map(|model| (model, requested));
        context.promised.add(state, &run.tenant, requested, open);
        for rank in &nomination.ranks {
            let nomination = (run, &nomination.demand, rank);
            let node = context.nominated.entry(&rank.node).or_default();
            node.push(nomination);
        }
    }
    let is_exclusive =
        |reserved: &&Reservation| reserved.guaranteed && !reserved.can_reclaim_now(state, now_us);
    for reservation in reserved.iter().filter(is_exclusive) {
        for rank in &reservation.ranks {
            context
                .reserved
                .entry(&rank.node)
                .or_default()
                .push((reservation.run, rank));
        }
    }
    let waiting = (blocked, nominated);
    let has_reclaimed = run_round(state, pool, waiting, &mut context, now_us, plan);
    if !has_reclaimed {
        let used = |name: &TenantName| state.used_milli(name, pool);
        context.oldest = blocked.iter().min().copied();
        context.fair_share = Some(MaxBorrowed::new(state.tenants(), pool, used));
        run_round(state, pool, waiting, &mut context, now_us, plan);
    }
    *occupancy = context.occupancy.into_inner();
    has_reclaimed
}

/// Searches for victims for each blocked run in order. Returns whether any were found.
fn run_round<'a>(
    state: &'a State,
    pool: &'a PoolName,
    (blocked, nominated): (&[RunId], &BTreeMap<RunId, Nomination>),
    context: &mut PreemptionContext<'a>,
    now_us: u64,
    plan: &mut Plan,
) -> bool {
    let before = plan.preemptions.len();
    let mut usage = PlannedUsage::new(state, pool);
    for run in nominated.keys().filter_map(|id| state.runs().get(id)) {
        usage.count_preemptor(run);
    }

    // Round-robin over the queues, so that a tenant with many identical runs reclaims its quota in one plan.
    let mut queues: VecDeque<_> = blocked
        .iter()
        .take(MAX_PREEMPTORS)
        .filter_map(|id| state.runs().get(id))
        .map(|run| {
            let queue = state.queues().same_shape_from(run);
            // Skip runs that are already waiting for preempted runs to exit.
            queue.filter(|id| !nominated.contains_key(id))
        })
        .collect();
    for _ in 0..MAX_PREEMPTORS {
        let Some(mut queue) = queues.pop_front() else {
            break;
        };
        let Some(run) = queue.next().and_then(|id| state.runs().get(&id)) else {
            continue;
        };
        if pipeline_limit::remaining(state, pool, &run.spec) == Some(0)
            || usage.exceeded_limit(run, plan).is_some()
        {
            queues.push_back(queue);
            continue;
        }
        let variants = state.demand_variants(&run.spec);
        let search_for = |demand| VictimSearch::new((state, pool), run, demand, context, now_us);
        // If quotas are set per GPU model, use the first GPU model for which victims are found.
        let mut tried_fair_share = false;
        let found = variants.iter().find_map(|demand| {
            let mut search = search_for(demand);
            let victims = search.victims();
            tried_fair_share |= search.seeks_fair_share;
            if let Some(at_us) = search.replan_at_us {
                plan.replan_at(at_us);
            }
            let (victims, nodes) = victims.filter(|(victims, _)| !victims.is_empty())?;
            Some((victims, nodes, search.freed, demand))
        });
        // Preempt nothing if earlier preemptions already free enough GPUs of another model that the run accepts.
        let has_room = |demand| search_for(demand).has_room();
        let found = found.filter(|_| variants.len() == 1 || !variants.iter().any(has_room));
        let Some((victims, nodes, freed, demand)) = found else {
            // Skip the rest of this queue: its runs are identical, so their searches would also fail.
            context.failed_searches += usize::from(tried_fair_share);
            continue;
        };
        queues.push_back(queue);
        usage.count_preemptor(run);
        context.freed = freed;
        context.nodes_taken.extend(nodes);
        context.stopped.extend(&victims);
        let requested = run.spec.gpu_milli();
        let of_model = demand.only_model.as_deref().map(|model| (model, requested));
        context
            .promised
            .add(state, &run.tenant, requested, of_model.into_iter());
        plan.preemptions
            .extend(victims.into_iter().filter_map(|victim| {
                Some(Preemption {
                    run: victim,
                    attempt: state.runs().get(&victim)?.last_attempt()?.number,
                    claimant: run.id,
                    moves_to: None,
                })
            }));
    }
    plan.preemptions.len() > before
}
