//! Finds the nodes on which a run that cannot start now is likely to start later.

use crate::fit::fits_empty;
use coordinator_core::nodes::{Node, fits_now};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::WorkloadSpec;

/// Returns the nodes of the run's first pool that could hold a rank if they were empty and ready.
pub fn suitable_nodes<'a>(
    state: &'a State,
    spec: &'a WorkloadSpec,
) -> impl Iterator<Item = &'a Node> {
    spec.pool.iter().flat_map(move |pool| {
        let demand = state.demand_in(pool, spec);
        let nodes = state.nodes().values();
        nodes
            .filter(move |node| node.description.pool == *pool && fits_empty(node, &demand).is_ok())
    })
}

pub struct Candidate<'a> {
    pub node: &'a Node,
    pub is_full: bool,
}

/// Sorts the suitable nodes: first those with room, then those with the least to fetch, then by the next expected end.
pub fn likeliest_first<'a>(state: &'a State, run: &'a Run) -> Vec<Candidate<'a>> {
    let (data, demand) = (run.data(), state.policy().demand(&run.spec));
    let mut candidates: Vec<_> = suitable_nodes(state, &run.spec)
        .map(|node| Candidate {
            node,
            is_full: state
                .node_as_seen_by(node, run, state.time_us())
                .is_none_or(|open| fits_now(&open, &demand).is_err()),
        })
        .collect();
    candidates.sort_by_cached_key(|one| {
        (
            one.is_full,
            state
                .node_as_seen_by(one.node, run, state.time_us())
                .is_none(),
            one.node.data.fetch_cost(&data),
            next_end_us(state, one.node),
        )
    });
    candidates
}

fn next_end_us(state: &State, node: &Node) -> u64 {
    let ends = node.members.iter().filter_map(|key| {
        let run = state.runs().get(&key.run)?;
        let duration_ms = run
            .predicted_ms
            .into_iter()
            .chain(run.time_limit_ms())
            .min()?;
        Some(
            run.held_since_us()?
                .saturating_add(duration_ms.saturating_mul(1000)),
        )
    });
    ends.min().unwrap_or(u64::MAX)
}
