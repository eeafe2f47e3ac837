//! What reservations ask of a pool's nodes, kept between plans: who holds what of each, and for each
//! demand the nodes in the order in which they come free for it.
//!
//! Ends move with the time where somebody has been told to stop or has not begun. So a node's place in
//! an order is said without the time: at once, at a time, or so long after it is asked. Each of the three is
//! ordered alone and they are merged when asked; and each node says from when its place may be another if
//! nothing happens to it. Then it is looked at again, as is every node that an entry has changed. So a
//! plan costs what has changed since the last that asked, and the nodes that it keeps.
//!
//! The order is the one that a scan of every node would give, whatever was kept for how long: a test holds
//! it to that.

use super::holders::{Allocation, Moment};
use super::offers::{earliest_slot, next_change_us};
use crate::fit::fits_empty;
use coordinator_core::nodes::Node;
use coordinator_core::state::State;
use platform_spec::{NodeName, PoolName, RankDemand};
use std::collections::{BTreeMap, BTreeSet};

/// Demands for which the nodes stay in order, those asked for last. Each takes about 150 bytes of
/// memory for each node; few reservations are made at once, and people ask for a few dozen shapes.
const MAX_CACHED_ORDERS: usize = 16;

/// Of one pool.
#[derive(Debug)]
pub struct AvailabilityCache {
    pool: PoolName,
    /// Log index of the state whose holders these are; absent: none were read yet.
    index: Option<u64>,
    /// Of every ready node.
    allocations: BTreeMap<NodeName, Vec<Allocation>>,
    /// The one asked for last stands last.
    orders: Vec<NodeOrder>,
}

/// The nodes that could ever hold a demand, in the order in which they come free for it.
#[derive(Debug)]
pub struct NodeOrder {
    demand: RankDemand,
    /// Log index of the state that it was followed on last; absent: on none yet.
    index: Option<u64>,
    now_us: u64,
    entries: BTreeMap<NodeName, OrderEntry>,
    /// By the kind of moment: at once, at a time, so long after it is asked.
    sorted: [BTreeSet<(u64, u64, NodeName)>; 3],
    /// When nodes are to be looked at again.
    expiries: BTreeSet<(u64, NodeName)>,
}

/// Where a node stands in an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct OrderEntry {
    moment: Moment,
    blocking_milli: u64,
    expires_us: Option<u64>,
}

/// A node, and when it is free: the start, then what waits for it in thousandths of devices.
pub type Candidate<'a> = (u64, u64, &'a NodeName);

impl AvailabilityCache {
    /// Of this pool, with nothing read yet.
    pub fn new(pool: &PoolName) -> Self {
        Self {
            pool: pool.clone(),
            index: None,
            allocations: BTreeMap::new(),
            orders: Vec::new(),
        }
    }

    /// Reads what changed, and has the nodes in order for this demand.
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

    /// The order of the demand that was followed last, and the holders of each of its nodes.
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
    /// With nothing in it yet.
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

    /// How many nodes could ever hold the demand.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Every node, the one that comes free first before all others; of equal ones the one with the least to
    /// wait for, and then the one whose name comes first.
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

    /// Gives a node the place that it has now; without holders it is not one to be kept.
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
            // Its change may have been what brought it here.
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

/// The line in which a moment stands, and its place there.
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
    /// That the nodes stand in the order that a scan of all of them gives.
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
