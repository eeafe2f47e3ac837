//! Proposes preemptions for the runs that a scheduling pass could not place.

use super::holders::Holders;
use super::occupancy::Occupancy;
use super::victims::Claim;
use crate::allocation::Awaited;
use crate::backfill::Reservation;
use crate::plan::Plan;
use coordinator_admission::quotas::{Meter, MostLent};
use coordinator_core::placement::Preemption;
use coordinator_core::state::State;
use platform_spec::{PoolName, RunId, TenantName};
use std::collections::{BTreeMap, VecDeque};

/// Claims looked at in one plan. Each may look at every node of the pool; the next plan, after these
/// have been applied, looks at the next.
const MOST_CLAIMS: usize = 32;

/// Proposes who gives way to the runs that were refused, in their order. What is kept for a guaranteed run
/// is no room for another's claim, nor is what those will have who await others' end.
///
/// Returns whether any run is preempted for a quota or a priority, as opposed to fair share or a time slice.
pub fn propose<'a>(
    state: &'a State,
    pool: &'a PoolName,
    (refused, awaiting): (&[RunId], &'a BTreeMap<RunId, Awaited>),
    (kept, occupancy): (&'a [Reservation], &mut Occupancy),
    now_us: u64,
    plan: &mut Plan,
) -> bool {
    if refused.is_empty() {
        return false;
    }
    let mut holders = Holders::of(state, pool, std::mem::take(occupancy));
    for (id, awaited) in awaiting {
        let Some(run) = state.runs().get(id) else {
            continue;
        };
        // Nobody knows yet on which of the models that it accepts it will be.
        let asked = run.spec.gpu_milli();
        let open = state
            .tenants()
            .metered_models(pool)
            .filter(|model| Meter::of_model(pool, model).is_open_to(run.spec.gpu_model.as_deref()))
            .map(|model| (model, asked));
        holders.claimed.add(state, &run.tenant, asked, open);
        for member in &awaited.members {
            let awaited = (run, &awaited.demand, member);
            let node = holders.awaited.entry(&member.node).or_default();
            node.push(awaited);
        }
    }
    let for_good = |kept: &&Reservation| kept.guaranteed && !kept.is_owed_at_once(state, now_us);
    for reservation in kept.iter().filter(for_good) {
        for member in &reservation.members {
            holders.kept.insert(&member.node, reservation.run);
        }
    }
    let waiting = (refused, awaiting);
    let is_owed = claim_in_turn(state, pool, waiting, &mut holders, now_us, plan);
    if !is_owed {
        let used = |name: &TenantName| state.used_milli(name, pool);
        holders.shared = Some(MostLent::of(state.tenants(), pool, used));
        claim_in_turn(state, pool, waiting, &mut holders, now_us, plan);
    }
    *occupancy = holders.occupancy.into_inner();
    is_owed
}

/// Each run that was refused claims in turn; whether anybody gives way.
fn claim_in_turn<'a>(
    state: &'a State,
    pool: &'a PoolName,
    (refused, awaiting): (&[RunId], &BTreeMap<RunId, Awaited>),
    holders: &mut Holders<'a>,
    now_us: u64,
    plan: &mut Plan,
) -> bool {
    let before = plan.preemptions.len();
    // The first of each line, then the second of each: an owner of many equal runs has all that it is
    // owed back at once, and not one by one as each gets its devices.
    let mut lines: VecDeque<_> = refused
        .iter()
        .take(MOST_CLAIMS)
        .filter_map(|id| state.runs().get(id))
        .map(|run| {
            let line = state.queues().line_from(run);
            // Others are leaving already, and it waits for them.
            line.filter(|id| !awaiting.contains_key(id))
        })
        .collect();
    for _ in 0..MOST_CLAIMS {
        let Some(mut line) = lines.pop_front() else {
            break;
        };
        let Some(run) = line.next().and_then(|id| state.runs().get(&id)) else {
            continue;
        };
        let ways = state.ways(&run.spec);
        let claim_as = |demand| Claim::new((state, pool), run, demand, holders, now_us);
        // Where quota is stated by model, on the first model on which others make room.
        let mut in_vain = false;
        let found = ways.iter().find_map(|demand| {
            let mut claim = claim_as(demand);
            let victims = claim.victims();
            in_vain |= claim.seeks_a_part;
            if let Some(at_us) = claim.again_at_us {
                plan.look_again_at(at_us);
            }
            let (victims, nodes) = victims.filter(|(victims, _)| !victims.is_empty())?;
            Some((victims, nodes, claim.given, demand))
        });
        // What gives way to those before it may be enough for another of its models.
        let has_room = |demand| claim_as(demand).has_room();
        let found = found.filter(|_| ways.len() == 1 || !ways.iter().any(has_room));
        let Some((victims, nodes, given, demand)) = found else {
            // Nor would it make room for its equals.
            holders.vain_shares += usize::from(in_vain);
            continue;
        };
        lines.push_back(line);
        holders.given = given;
        holders.nodes_taken.extend(nodes);
        holders.stopped.extend(&victims);
        let asked = run.spec.gpu_milli();
        let of_model = demand.only_model.as_deref().map(|model| (model, asked));
        holders
            .claimed
            .add(state, &run.tenant, asked, of_model.into_iter());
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
