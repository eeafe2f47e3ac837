//! Lists the versions that each node should fetch and keep.

use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::datasets::DataVersion;
use platform_spec::{NodeName, RunId};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A version, and the most urgent run that needs it on a node.
pub struct Wanted<'a> {
    pub run: &'a Run,
    pub version: &'a DataVersion,
}

/// Returns each node's list, most urgent first. `released` names runs that are about to start, with nodes that must not
/// evict their data for the next prefetch.
///
/// A list has all of a run's versions or none, and fits the cache. Otherwise two runs could each hold half of a cache
/// and wait for the other half.
pub fn wanted<'a>(
    state: &'a State,
    released: impl Iterator<Item = (RunId, &'a NodeName)>,
) -> BTreeMap<&'a NodeName, Vec<Wanted<'a>>> {
    let mut waiting: Vec<_> = state
        .awaiting_data()
        .iter()
        .filter_map(|id| state.runs().get(id))
        .collect();
    waiting.sort_by_key(|run| Reverse(run.spec.effective_priority()));
    let waiting = waiting
        .into_iter()
        .flat_map(|run| run.prefetch_nodes().map(move |node| (run.id, node)));
    let mut lists: BTreeMap<_, Vec<Wanted<'a>>> = BTreeMap::new();
    for (id, name) in released.chain(waiting) {
        let (Some(run), Some(node)) = (state.runs().get(&id), state.nodes().get(name)) else {
            continue;
        };
        let list = lists.entry(name).or_default();
        let before = list.len();
        for version in run.data().versions {
            if !list
                .iter()
                .any(|one| one.version == version && one.run.tenant == run.tenant)
            {
                list.push(Wanted { run, version });
            }
        }
        if !node.data.can_hold(
            list.iter()
                .map(|one| one.version.size_bytes)
                .fold(0, u64::saturating_add),
        ) {
            list.truncate(before);
        }
    }
    lists
}
