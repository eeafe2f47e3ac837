//! Keeps running totals of each pool's GPU capacity, and of how much of it is unallocated.

use super::types::Node;
use coordinator_admission::{NodeDescription, NodeShapes};
use platform_spec::{NodeName, PoolName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Debug, Clone, Default)]
pub(crate) struct Capacity {
    by_node: BTreeMap<NodeName, NodeContribution>,
    pub(super) node_types: BTreeMap<PoolName, NodeShapes>,
    pub(super) totals: BTreeMap<PoolName, GpuTotals>,
    /// Each pool's nodes, ordered by unallocated milli-GPUs.
    pub(super) by_idle: BTreeMap<PoolName, BTreeSet<(u64, NodeName)>>,
    /// Unallocated milli-GPUs per GPU model, only for pools that have quotas per GPU model.
    idle_by_model: BTreeMap<PoolName, BTreeMap<String, u64>>,
    /// All nodes, ordered by the log index of their last change.
    pub(super) changed: BTreeSet<(u64, NodeName)>,
}

#[derive(Debug, Clone)]
struct NodeContribution {
    node_type: Arc<NodeDescription>,
    pub(super) totals: GpuTotals,
    /// The node's unallocated milli-GPUs per GPU model. Empty unless its pool has quotas per GPU model.
    idle_by_model: BTreeMap<String, u64>,
    changed_index: u64,
}

#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(crate) struct GpuTotals {
    /// Milli-GPUs on all nodes, including cordoned, draining and lost nodes.
    pub(super) capacity_milli: u64,
    /// Unallocated milli-GPUs on ready nodes.
    pub(super) idle_milli: u64,
}

/// Equality ignores when each node last changed, because snapshots do not store that.
impl PartialEq for Capacity {
    fn eq(&self, other: &Self) -> bool {
        self.node_types == other.node_types
            && self.totals == other.totals
            && self.by_idle == other.by_idle
            && self.idle_by_model == other.idle_by_model
    }
}

impl Capacity {
    /// Builds the capacity index as of log entry `index`. Pools in `by_model` also get idle counts per GPU model.
    pub(super) fn of<'a>(
        nodes: impl Iterator<Item = &'a Node>,
        index: u64,
        by_model: impl Iterator<Item = PoolName>,
    ) -> Self {
        let mut capacity = Self {
            idle_by_model: by_model.map(|pool| (pool, BTreeMap::new())).collect(),
            ..Self::default()
        };
        for node in nodes {
            capacity.update_node(node, index);
        }
        capacity
    }

    pub(super) fn update_node(&mut self, node: &Node, index: u64) {
        let name = &node.description.name;
        if let Some(before) = self.by_node.remove(name) {
            self.changed.remove(&(before.changed_index, name.clone()));
            self.remove_node(name, &before);
        }
        if node.is_retired() {
            return;
        }
        let node_type = Arc::new(node.description.shape());
        let node_types = self.node_types.entry(node_type.pool.clone()).or_default();
        // Nodes of the same type share one description.
        let node_type = node_types
            .get_key_value(&node_type)
            .map_or(node_type, |(known, _)| known.clone());
        *node_types.entry(node_type.clone()).or_default() += 1;
        let own = GpuTotals {
            capacity_milli: node.description.devices.len() as u64 * 1000,
            idle_milli: idle_milli(node),
        };
        let totals = self.totals.entry(node_type.pool.clone()).or_default();
        totals.capacity_milli += own.capacity_milli;
        totals.idle_milli += own.idle_milli;
        self.by_idle
            .entry(node_type.pool.clone())
            .or_default()
            .insert((own.idle_milli, name.clone()));
        self.changed.insert((index, name.clone()));
        let idle_by_model = self.count_models(&node_type.pool, node, &BTreeMap::new());
        self.by_node.insert(
            name.clone(),
            NodeContribution {
                node_type,
                totals: own,
                idle_by_model,
                changed_index: index,
            },
        );
    }

    /// Recounts and returns a node's idle capacity per GPU model. Empty unless its pool has quotas per GPU model.
    fn count_models(
        &mut self,
        pool: &PoolName,
        node: &Node,
        before: &BTreeMap<String, u64>,
    ) -> BTreeMap<String, u64> {
        let mut own: BTreeMap<String, u64> = BTreeMap::new();
        let Some(models) = self.idle_by_model.get_mut(pool) else {
            return own;
        };
        if node.is_ready() {
            for (device, grants) in node.description.devices.iter().zip(&node.devices) {
                let idle_milli = u64::from(grants.idle_milli());
                *own.entry(device.model.clone()).or_default() += idle_milli;
            }
        }
        for (model, idle_milli) in &own {
            *models.entry(model.clone()).or_default() += idle_milli;
        }
        subtract_models(models, before);
        own
    }

    /// Returns the unallocated milli-GPUs of a GPU model, or 0 if the pool has no quotas per GPU model.
    pub(crate) fn idle_of_model(&self, pool: &PoolName, model: &str) -> u64 {
        let models = self.idle_by_model.get(pool);
        models
            .and_then(|models| models.get(model))
            .copied()
            .unwrap_or(0)
    }

    fn remove_node(&mut self, name: &NodeName, before: &NodeContribution) {
        let pool = &before.node_type.pool;
        if let Some(models) = self.idle_by_model.get_mut(pool) {
            subtract_models(models, &before.idle_by_model);
        }
        if let Some(nodes) = self.by_idle.get_mut(pool) {
            nodes.remove(&(before.totals.idle_milli, name.clone()));
        }
        if let Some(totals) = self.totals.get_mut(pool) {
            totals.capacity_milli -= before.totals.capacity_milli;
            totals.idle_milli -= before.totals.idle_milli;
        }
        let Some(node_types) = self.node_types.get_mut(pool) else {
            return;
        };
        if let Some(count) = node_types.get_mut(&before.node_type) {
            *count -= 1;
            if *count == 0 {
                node_types.remove(&before.node_type);
            }
        }
        if node_types.is_empty() {
            self.node_types.remove(pool);
            self.totals.remove(pool);
            self.by_idle.remove(pool);
        }
    }

    /// Updates the index for a node on which only the allocations have changed.
    pub(super) fn update_grants(&mut self, node: &Node, index: u64) {
        let name = &node.description.name;
        let is_by_model = |contribution: &NodeContribution| {
            self.idle_by_model
                .contains_key(&contribution.node_type.pool)
        };
        if !self.idle_by_model.is_empty()
            && let Some(mut contribution) =
                self.by_node.get(name).filter(|c| is_by_model(c)).cloned()
        {
            let pool = contribution.node_type.pool.clone();
            contribution.idle_by_model =
                self.count_models(&pool, node, &contribution.idle_by_model);
            self.by_node.insert(name.clone(), contribution);
        }
        let Some(contribution) = self.by_node.get_mut(name) else {
            return;
        };
        let idle_milli = idle_milli(node);
        if let Some(totals) = self.totals.get_mut(&contribution.node_type.pool) {
            totals.idle_milli = totals.idle_milli + idle_milli - contribution.totals.idle_milli;
        }
        if let Some(nodes) = self.by_idle.get_mut(&contribution.node_type.pool) {
            let mut entry = (contribution.totals.idle_milli, name.clone());
            nodes.remove(&entry);
            entry.0 = idle_milli;
            nodes.insert(entry);
        }
        contribution.totals.idle_milli = idle_milli;
        if contribution.changed_index != index {
            let mut entry = (contribution.changed_index, name.clone());
            self.changed.remove(&entry);
            entry.0 = index;
            self.changed.insert(entry);
            contribution.changed_index = index;
        }
    }
}

fn subtract_models(models: &mut BTreeMap<String, u64>, before: &BTreeMap<String, u64>) {
    for (model, idle_milli) in before {
        if let Some(idle) = models.get_mut(model) {
            *idle = idle.saturating_sub(*idle_milli);
        }
    }
    models.retain(|_, idle| *idle > 0);
}

fn idle_milli(node: &Node) -> u64 {
    if !node.is_ready() {
        return 0;
    }
    node.devices
        .iter()
        .map(|grants| u64::from(grants.idle_milli()))
        .sum()
}
