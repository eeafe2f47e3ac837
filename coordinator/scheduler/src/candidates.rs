//! Finds candidate nodes for preemption, and the runs that must leave them. A candidate has free capacity, a stopping
//! run or a preemptible run. A full cluster has few candidates regardless of its size.

use crate::fit::fits_without;
use coordinator_core::nodes::Node;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum blocked runs to seek victims for per round, because each search may scan the entire pool.
pub const MAX_PREEMPTORS: usize = 32;

/// Puts each tenant's first blocked run before any tenant's second, if victims cannot be sought for all of them.
/// Otherwise a tenant with many different blocked runs would keep the others from reclaiming their quotas.
pub fn interleave_tenants(state: &State, blocked: &mut [RunId]) {
    if blocked.len() <= MAX_PREEMPTORS {
        return;
    }

    let mut counts: BTreeMap<_, usize> = BTreeMap::new();
    let mut turns = Vec::with_capacity(blocked.len());
    for id in &*blocked {
        let count = counts
            .entry(state.runs().get(id).map(|run| &run.tenant))
            .or_default();
        *count += 1;
        turns.push((*count, *id));
    }

    turns.sort_by_key(|(turn, _)| *turn);
    for (slot, (_, id)) in blocked.iter_mut().zip(turns) {
        *slot = id;
    }
}

/// Returns a superset of the nodes that could fit one rank after preempting tenants that match `can_preempt`.
pub fn candidate_nodes<'a>(
    state: &'a State,
    pool: &'a PoolName,
    demand: &RankDemand,
    can_preempt: impl Fn(&TenantName) -> bool,
) -> BTreeSet<&'a NodeName> {
    let preemptible = state
        .preemptible_runs(pool)
        .into_iter()
        .flatten()
        .filter(|(tenant, _)| can_preempt(tenant))
        .flat_map(|(_, runs)| runs)
        .filter_map(|(_, run)| state.runs().get(run));
    let with_room = nodes_with_room_soon(state, pool, demand);
    with_room.chain(preemptible.flat_map(nodes_of)).collect()
}

/// Returns the nodes that might fit one rank without further preemption. May contain duplicates.
pub fn nodes_with_room_soon<'a>(
    state: &'a State,
    pool: &'a PoolName,
    demand: &RankDemand,
) -> impl Iterator<Item = &'a NodeName> + use<'a> {
    let idle = state.nodes_with_idle(pool, demand.gpu_milli());
    idle.map(|node| &node.description.name)
        .chain(state.stopping_runs().flat_map(nodes_of))
}

pub fn nodes_of(run: &Run) -> impl Iterator<Item = &NodeName> {
    run.last_attempt()
        .into_iter()
        .flat_map(|attempt| &attempt.members)
        .map(|rank| &rank.node)
}

/// Adds runs from `candidates` to `gone` until one rank would fit the node without them, then removes those that need
/// not leave. Returns `false` if the rank does not fit even with all candidates gone.
pub fn make_room<'a>(
    node: &Node,
    demand: &RankDemand,
    gone: &mut Vec<&'a Run>,
    candidates: impl IntoIterator<Item = &'a Run>,
) -> bool {
    let (already, mut candidates) = (gone.len(), candidates.into_iter());
    while !fits_without(node, demand, gone) {
        match candidates.next() {
            Some(run) => gone.push(run),
            None => return false,
        }
    }
    // Keep only the preemptions that are still needed: a later one may have made earlier ones unnecessary.
    for position in (already..gone.len()).rev() {
        let run = gone.remove(position);
        if !fits_without(node, demand, gone) {
            gone.insert(position, run);
        }
    }
    true
}
