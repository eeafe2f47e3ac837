//! Tracks run data that lost nodes have not uploaded. Connected nodes report their pending uploads to the leader.

use crate::state::{ApplyResult, Event, State};
use platform_spec::{NodeName, RankKey};
use std::collections::BTreeSet;

/// Number of newest runs to scan for recently ended ranks.
const MAX_SCANNED_RUNS: usize = 10_000;

impl State {
    pub(crate) fn record_unsent(
        &mut self,
        name: &NodeName,
        members: &BTreeSet<RankKey>,
    ) -> ApplyResult {
        self.node_mut(name)?.unsent.clone_from(members);
        Ok(vec![Event::NodeChanged { node: name.clone() }])
    }

    /// Whether `node` was lost before it uploaded all of this rank's data.
    pub fn has_unsent_on_lost_node(&self, key: RankKey, node: &NodeName) -> bool {
        let node = self.nodes.get(node);
        node.is_some_and(|node| node.is_lost() && node.unsent.contains(&key))
    }

    pub fn ranks_ended_on(&self, node: &NodeName, since_us: u64) -> BTreeSet<RankKey> {
        let newest = self.runs.values().rev().take(MAX_SCANNED_RUNS);
        let attempts = newest.filter_map(|run| Some((run.id, run.last_attempt()?)));
        attempts
            .flat_map(|(run, attempt)| {
                let members = (0_u32..).zip(&attempt.members);
                let ended = members.filter(move |(_, member)| {
                    member.node == *node
                        && member.released_us.is_some_and(|at_us| at_us >= since_us)
                });
                ended.map(move |(member, _)| RankKey {
                    run,
                    attempt: attempt.number,
                    member,
                })
            })
            .collect()
    }
}
