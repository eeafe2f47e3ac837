//! Per-pool capacity totals and change tracking, so that admission and scheduling need not scan all nodes.
//!
//! The index is derived. Every change must call [`State::reindex_node`], [`State::reindex_grants`] or
//! [`State::mark_end_time_changed`]. [`State::violations`] verifies the index against a full scan.

use super::index::Capacity;
use super::types::Node;
use crate::state::State;
use coordinator_admission::NodeShapes;
use platform_spec::{NodeName, PoolName, RunId};
use std::collections::BTreeMap;

impl State {
    /// Updates the capacity index after a node joins, or its description or condition changes.
    pub(crate) fn reindex_node(&mut self, name: &NodeName) {
        if let Some(node) = self.nodes.get(name) {
            self.derived.capacity.update_node(node, self.index);
        }
    }

    /// Updates the capacity index after a node's allocations, or their expected end times, change.
    pub(crate) fn reindex_grants(&mut self, name: &NodeName) {
        if let Some(node) = self.nodes.get(name) {
            self.derived.capacity.update_grants(node, self.index);
        }
    }

    /// Marks a run's nodes as changed in the capacity index. Call when the run's expected end time may have changed.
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

    pub(crate) fn recount_nodes(&mut self) {
        self.derived.capacity = Capacity::of(
            self.nodes.values(),
            self.index,
            self.tenants.pools_with_model_quotas().cloned(),
        );
    }

    /// Returns a pool's capacity in milli-GPUs. Counts unavailable nodes too, so that an outage does not affect quotas.
    pub fn capacity_milli(&self, pool: &PoolName) -> u64 {
        self.derived
            .capacity
            .totals
            .get(pool)
            .map_or(0, |sums| sums.capacity_milli)
    }

    /// Returns the unallocated milli-GPUs on a pool's ready nodes.
    pub fn idle_milli(&self, pool: &PoolName) -> u64 {
        self.derived
            .capacity
            .totals
            .get(pool)
            .map_or(0, |sums| sums.idle_milli)
    }

    /// Returns a pool's nodes with at least `min_milli` unallocated milli-GPUs, starting with the node that has most.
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

    /// Returns the node count per hardware type for each non-empty pool.
    pub fn node_types(&self) -> &BTreeMap<PoolName, NodeShapes> {
        &self.derived.capacity.node_types
    }

    /// Returns the nodes that changed after log index `index`, including changes to expected end times. After a
    /// snapshot is loaded, every node counts as changed at the snapshot's index.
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
