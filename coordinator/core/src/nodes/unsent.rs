//! What lost nodes have not sent of what runs recorded there. While a node is heard, its agent says it to whoever leads.

use crate::state::{Event, Outcome, State};
use platform_spec::{MemberKey, NodeName};
use std::collections::BTreeSet;

/// Of the newest runs so many are looked at for those that ended lately.
const MOST_LOOKED_AT: usize = 10_000;

impl State {
    pub(crate) fn note_unsent(
        &mut self,
        name: &NodeName,
        members: &BTreeSet<MemberKey>,
    ) -> Outcome {
        self.node_mut(name)?.unsent.clone_from(members);
        Ok(vec![Event::NodeChanged { node: name.clone() }])
    }

    /// Whether a node was lost with something to send of what this member recorded.
    pub fn was_lost_with(&self, key: MemberKey, node: &NodeName) -> bool {
        let node = self.nodes.get(node);
        node.is_some_and(|node| node.is_lost() && node.unsent.contains(&key))
    }

    /// Members of a node that have ended since a moment.
    pub fn ended_on(&self, node: &NodeName, since_us: u64) -> BTreeSet<MemberKey> {
        let newest = self.runs.values().rev().take(MOST_LOOKED_AT);
        let attempts = newest.filter_map(|run| Some((run.id, run.last_attempt()?)));
        attempts
            .flat_map(|(run, attempt)| {
                let members = (0_u32..).zip(&attempt.members);
                let ended = members.filter(move |(_, member)| {
                    member.node == *node
                        && member.released_us.is_some_and(|at_us| at_us >= since_us)
                });
                ended.map(move |(member, _)| MemberKey {
                    run,
                    attempt: attempt.number,
                    member,
                })
            })
            .collect()
    }
}
