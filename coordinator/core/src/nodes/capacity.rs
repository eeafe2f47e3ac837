//! What nodes have in sum, pool by pool, and which of them changed since when. Kept beside the nodes
//! so that neither admission nor a plan scans them: a submit looks at makes of nodes and a plan at what
//! changed since the last.
//!
//! Derived and not stored. Whatever changes a node says so ([`State::reindex_node`],
//! [`State::reindex_grants`]), as does what changes when a run there will end
//! ([`State::mark_end_time_changed`]), and [`State::violations`] compares all of it with a scan.

use super::index::Capacity;
use super::types::Node;
use crate::state::State;
use coordinator_admission::NodeShapes;
use platform_spec::{NodeName, PoolName, RunId};
use std::collections::BTreeMap;

impl State {
    /// A node joined, or its description or condition changed.
    pub(crate) fn reindex_node(&mut self, name: &NodeName) {
        if let Some(node) = self.nodes.get(name) {
            self.derived.capacity.update_node(node, self.index);
        }
    }

    /// Something was granted on a node, or given back, or will be at another time.
    pub(crate) fn reindex_grants(&mut self, name: &NodeName) {
        if let Some(node) = self.nodes.get(name) {
            self.derived.capacity.update_grants(node, self.index);
        }
    }

    /// When a run's last attempt ends may be another time than before: its nodes come free then.
    pub(crate) fn mark_end_time_changed(&mut self, run: RunId) {
        let attempt = self.runs.get(&run).and_then(|run| run.last_attempt());
        let nodes: Vec<NodeName> = attempt
            .into_iter()
            .flat_map(|attempt| &attempt.members)
            .map(|member| member.node.clone())
            .collect();
        for node in nodes {
            self.reindex_grants(&node);
        }
    }

    /// Counts every node anew.
    pub(crate) fn recount_nodes(&mut self) {
        self.derived.capacity = Capacity::of(
            self.nodes.values(),
            self.index,
            self.tenants.pools_with_model_quotas().cloned(),
        );
    }

    /// Thousandths of devices that a pool's nodes have, whatever their condition: a quota outlives a
    /// night in which a node is away.
    pub fn capacity_milli(&self, pool: &PoolName) -> u64 {
        self.derived
            .capacity
            .totals
            .get(pool)
            .map_or(0, |sums| sums.capacity_milli)
    }

    /// Thousandths of devices of ready nodes of a pool that nobody holds.
    pub fn idle_milli(&self, pool: &PoolName) -> u64 {
        self.derived
            .capacity
            .totals
            .get(pool)
            .map_or(0, |sums| sums.idle_milli)
    }

    /// Nodes of a pool of whose devices at least so much is idle, in thousandths; the most idle first.
    pub fn nodes_with_idle(&self, pool: &PoolName, min_milli: u64) -> impl Iterator<Item = &Node> {
        self.derived
            .capacity
            .by_idle
            .get(pool)
            .into_iter()
            .flat_map(|nodes| nodes.iter().rev())
            .take_while(move |(idle_milli, _)| *idle_milli >= min_milli)
            .filter_map(|(_, name)| self.nodes.get(name))
    }

    /// Makes of nodes in each pool that has any, with how many there are of each.
    pub fn node_types(&self) -> &BTreeMap<PoolName, NodeShapes> {
        &self.derived.capacity.node_types
    }

    /// Nodes that changed in an entry after the one at `index`, or the end of something there. After
    /// reading a snapshot that is every node to whom held an older index, and none to whom held that of the
    /// snapshot.
    pub fn nodes_changed_after(&self, index: u64) -> impl Iterator<Item = &Node> {
        self.derived
            .capacity
            .changed
            .iter()
            .rev()
            .take_while(move |(changed_index, _)| *changed_index > index)
            .filter_map(|(_, name)| self.nodes.get(name))
    }
}
