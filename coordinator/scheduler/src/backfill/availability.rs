//! Caches each node's allocations and, per demand, the order in which nodes become available.
//!
//! The end time of a stopping or not yet started run moves with the clock. Availability is therefore stored as
//! immediate, absolute or relative, in three sorted sets that are merged on read. A node is re-evaluated when a log
//! entry changes it or its cached availability expires. The cost of a plan is thus proportional to the nodes changed
//! and reserved. A test checks that the cached order always matches a full scan.

use super::holders::{Allocation, Moment};
use super::offers::{earliest_slot, next_change_us};
use crate::fit::fits_empty;
use coordinator_core::nodes::Node;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum number of demands whose node order is cached, at about 150 bytes per node each. Users request a few dozen
/// distinct demands, but only a few of these have reservations at the same time.
const MAX_CACHED_ORDERS: usize = 16;

/// Cached node availability for one pool.
#[derive(Debug)]
pub struct AvailabilityCache {
    pool: PoolName,
    /// Log index of the last refresh, if any.
    index: Option<u64>,
    allocations: BTreeMap<NodeName, Vec<Allocation>>,
    /// LRU cache, most recently used last.
    orders: Vec<NodeOrder>,
}

/// The nodes that are large enough for one rank's resource request, ordered by when they will have room for it.
#[derive(Debug)]
pub struct NodeOrder {
    demand: RankDemand,
    /// Log index of the last refresh, if any.
    index: Option<u64>,
    now_us: u64,
    entries: BTreeMap<NodeName, OrderEntry>,
    /// One sorted set per [`Moment`] variant.
    sorted: [BTreeSet<(u64, u64, NodeName)>; 3],
    /// Times at which nodes must be re-evaluated.
    expiries: BTreeSet<(u64, NodeName)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OrderEntry {
    moment: Moment,
    blocking_milli: u64,
    expires_us: Option<u64>,
}

/// A node that could be reserved: the earliest start on it, the milli-GPUs that must be freed first, and its name.
pub type Candidate<'a> = (u64, u64, &'a NodeName);

impl AvailabilityCache {
    /// Creates an empty cache for `pool`.
    pub fn new(pool: &PoolName) -> Self {
        Self {
            pool: pool.clone(),
            index: None,
            allocations: BTreeMap::new(),
            orders: Vec::new(),
        }
    }

    /// Reloads changed nodes and updates the node order for `demand`.
    pub fn refresh(&mut self, state: &State, demand: &RankDemand, now_us: u64) {
        self.refresh_allocations(state);
        let known = self.orders.iter().position(|order| order.demand == *demand);
        let order = match known {
            Some(position) => {
                let mut order = self.orders.remove(position);
                if order.now_us > now_us {
                    order = NodeOrder::new(demand.clone());
                }
                order
            }
            None => {
                if self.orders.len() >= MAX_CACHED_ORDERS {
                    self.orders.remove(0);
                }
                NodeOrder::new(demand.clone())
            }
        };
        self.orders.push(order);
        let (Some(order), allocations) = (self.orders.last_mut(), &self.allocations) else {
            return;
        };
        order.refresh(state, allocations, now_us);
        #[cfg(test)]
        order.check(state);
    }

    /// Returns the most recently refreshed node order and the allocations on each node.
    pub fn last(&self) -> Option<(&NodeOrder, &BTreeMap<NodeName, Vec<Allocation>>)> {
        Some((self.orders.last()?, &self.allocations))
    }

    fn refresh_allocations(&mut self, state: &State) {
        match self.index {
            Some(index) => {
                for node in state.nodes_changed_after(index) {
                    self.load_node(state, node);
                }
            }
            None => {
                for node in state.nodes().values() {
                    self.load_node(state, node);
                }
            }
        }
        self.index = Some(state.index());
    }

    fn load_node(&mut self, state: &State, node: &Node) {
        let name = &node.description.name;
        if node.is_ready() && node.description.pool == self.pool {
            self.allocations
                .insert(name.clone(), Allocation::on(state, node));
        } else {
            self.allocations.remove(name);
        }
    }
}

impl NodeOrder {
    fn new(demand: RankDemand) -> Self {
        Self {
            demand,
            index: None,
            now_us: 0,
            entries: BTreeMap::new(),
            sorted: Default::default(),
            expiries: BTreeSet::new(),
        }
    }

    /// Returns the number of nodes that are large enough for the demand.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Iterates over the nodes by start time, then by milli-GPUs that must be freed, then by name.
    pub fn soonest(&self) -> impl Iterator<Item = Candidate<'_>> {
        let now_us = self.now_us;
        let mut sets = self.sorted.each_ref().map(|set| set.iter().peekable());
        std::iter::from_fn(move || {
            let heads = (0..).zip(&mut sets).filter_map(|(kind, set)| {
                let (amount_us, blocking_milli, name) = set.peek()?;
                let start_us = decode_moment(kind, *amount_us).at_us(now_us);
                Some(((start_us, *blocking_milli, name), kind))
            });
            let (candidate, kind) = heads.min()?;
            sets[kind].next();
            Some(candidate)
        })
    }

    fn refresh(
        &mut self,
        state: &State,
        allocations: &BTreeMap<NodeName, Vec<Allocation>>,
        now_us: u64,
    ) {
        self.now_us = now_us;
        match self.index {
            Some(index) => {
                for node in state.nodes_changed_after(index) {
                    let name = &node.description.name;
                    self.update_node(state, name, allocations.get(name));
                }
            }
            None => {
                for (name, allocations) in allocations {
                    self.update_node(state, name, Some(allocations));
                }
            }
        }
        self.index = Some(state.index());
        while let Some((at_us, _)) = self.expiries.first()
            && *at_us <= now_us
            && let Some((_, name)) = self.expiries.pop_first()
        {
            self.update_node(state, &name, allocations.get(&name));
        }
    }

    /// Recomputes a node's position, or removes the node if `allocations` is `None`.
    fn update_node(
        &mut self,
        state: &State,
        name: &NodeName,
        allocations: Option<&Vec<Allocation>>,
    ) {
        let current = state
            .nodes()
            .get(name)
            .zip(allocations)
            .and_then(|(node, allocations)| {
                fits_empty(node, &self.demand).ok()?;
                let slot = earliest_slot(node, &self.demand, allocations, self.now_us)?;
                Some(OrderEntry {
                    moment: slot.moment,
                    blocking_milli: slot.blocking_milli,
                    expires_us: next_change_us(&slot, allocations, self.now_us),
                })
            });
        let before = match current {
            Some(current) => self.entries.insert(name.clone(), current),
            None => self.entries.remove(name),
        };
        if before == current {
            // The caller may have popped the node's expiry, so insert it again.
            if let Some(at_us) = current.and_then(|current| current.expires_us) {
                self.expiries.insert((at_us, name.clone()));
            }
            return;
        }
        if let Some(before) = before {
            let (kind, amount_us) = encode_moment(before.moment);
            let entry = (amount_us, before.blocking_milli, name.clone());
            self.sorted[kind].remove(&entry);
            if let Some(at_us) = before.expires_us {
                self.expiries.remove(&(at_us, name.clone()));
            }
        }
        if let Some(current) = current {
            let (kind, amount_us) = encode_moment(current.moment);
            let entry = (amount_us, current.blocking_milli, name.clone());
            self.sorted[kind].insert(entry);
            if let Some(at_us) = current.expires_us {
                self.expiries.insert((at_us, name.clone()));
            }
        }
    }
}

/// Returns the index of the sorted set for `moment`, and its sort key in that set.
fn encode_moment(moment: Moment) -> (usize, u64) {
    match moment {
        Moment::Now => (0, 0),
        Moment::At(at_us) => (1, at_us),
        Moment::After(after_us) => (2, after_us),
    }
}

fn decode_moment(set: usize, amount_us: u64) -> Moment {
    match set {
        0 => Moment::Now,
        1 => Moment::At(amount_us),
        _ => Moment::After(amount_us),
    }
}

#[cfg(test)]
impl NodeOrder {
    /// Asserts that the cached order matches a full scan.
    fn check(&self, state: &State) {
        let pool = self.entries.keys().next();
        let pool = pool.and_then(|name| Some(&state.nodes().get(name)?.description.pool));
        let mut scanned: Vec<(u64, u64, &NodeName)> = state
            .nodes()
            .values()
            .filter(|node| node.is_ready() && Some(&node.description.pool) == pool)
            .filter(|node| fits_empty(node, &self.demand).is_ok())
            .filter_map(|node| {
                let allocations = Allocation::on(state, node);
                let slot = earliest_slot(node, &self.demand, &allocations, self.now_us)?;
                let start_us = slot.start_us(self.now_us);
                Some((start_us, slot.blocking_milli, &node.description.name))
            })
            .collect();
        scanned.sort_unstable();
        let cached: Vec<Candidate<'_>> = self.soonest().collect();
        assert_eq!(
            cached, scanned,
            "cached node order differs from a full scan"
        );
    }
}
