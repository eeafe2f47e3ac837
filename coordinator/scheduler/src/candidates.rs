//! Which nodes a claim has to ask: those that have room as they are, those that somebody is leaving, and
//! those with runs that it might take from. On a full cluster these are few, whatever its size. And who has to
//! leave such a node.

use crate::fit::fits_without;
use coordinator_core::nodes::Node;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand, TenantName};
use std::collections::BTreeSet;

/// Every node that could come to hold one more member of this demand, if none but runs of these tenants
/// were stopped for it. Some of them will not.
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

/// Every node that could come to hold one more member if nobody else were stopped, some of them twice.
pub fn nodes_with_room_soon<'a>(
    state: &'a State,
    pool: &'a PoolName,
    demand: &RankDemand,
) -> impl Iterator<Item = &'a NodeName> + use<'a> {
    let idle = state.nodes_with_idle(pool, demand.gpu_milli());
    idle.map(|node| &node.description.name)
        .chain(state.stopping_runs().flat_map(nodes_of))
}

/// The nodes of a run's last attempt.
pub fn nodes_of(run: &Run) -> impl Iterator<Item = &NodeName> {
    run.last_attempt()
        .into_iter()
        .flat_map(|attempt| &attempt.members)
        .map(|rank| &rank.node)
}

/// Adds candidates to the runs that are gone, in their order, until a member fits the node, and only those that are needed
/// for it. False: all of them are not enough.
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
    // A later one may free what earlier ones were taken for.
    for position in (already..gone.len()).rev() {
        let run = gone.remove(position);
        if !fits_without(node, demand, gone) {
            gone.insert(position, run);
        }
    }
    true
}
