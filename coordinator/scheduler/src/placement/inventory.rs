//! The free capacity of a pool. Nodes with identical free capacity are grouped into classes.

use super::class::{
    Catalogue, DeviceKind, FreeDevice, Layout, LayoutId, Location, NodeState, signed,
};
use super::filling::MixValues;
use super::mix::Mix;
use super::ranking::{ClassId, Ranking, TieBreaker};
use super::shape::Shape;
use super::topology::{self, Gang};
use super::valuation::{self, DeviceNeeds, Valuation};
use coordinator_admission::NodeDescription;
use coordinator_core::nodes::{DeviceGrants, Node};
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::Rank;
use coordinator_core::state::State;
use platform_spec::{DeviceId, NodeName, PoolName, WHOLE_DEVICE_MILLI};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Empty node classes are dropped when there are over `2 * nodes + COMPACTION_SLACK` classes or `populated` entries.
const COMPACTION_SLACK: usize = 4_096;
/// Gap between the sort keys of adjacent nodes. Insertions halve the gap until all nodes must be renumbered.
const ORDER_STEP: u64 = 1 << 32;

/// Free capacity of a pool's ready nodes, updated incrementally.
///
/// [`Self::refresh_node`] and [`Self::remove_node`] keep it in sync with the state. A reused inventory makes the same
/// choices as a new one, because nodes are ordered by name and a plan's tentative changes are tracked between
/// [`Self::begin_dry_run`] and [`Self::end_dry_run`].
pub struct Inventory {
    pub(super) pool: PoolName,
    pub(super) catalogue: Catalogue,
    pub(super) nodes: Vec<NodeEntry>,
    pub(super) positions: BTreeMap<NodeName, u32>,
    /// Indices in `nodes` that belonged to removed nodes and can be reused.
    vacant: Vec<u32>,
    pub(super) classes: Vec<NodeClass>,
    class_ids: BTreeMap<Arc<NodeState>, ClassId>,
    /// Node classes in the order in which they became non-empty. Each ranking reads only the entries new to it.
    pub(super) populated: Vec<ClassId>,
    /// Classes whose nodes changed since their tie-breakers were last updated.
    dirty: Vec<ClassId>,
    /// Nodes tentatively changed since [`Self::begin_dry_run`]. `None` outside a dry run.
    touched: Option<Vec<NodeName>>,
    pub(super) rankings: Vec<Ranking>,
    pub(super) ranking_ids: BTreeMap<Shape, usize>,
    pub(super) valuation: Valuation,
    /// Interned rack names.
    pub(super) racks: BTreeMap<String, u32>,
}

pub(super) struct NodeEntry {
    description: Arc<NodeDescription>,
    pub(super) name: NodeName,
    /// Sort key that follows the order of node names.
    pub(super) order: u64,
    pub(super) device_ids: Vec<DeviceId>,
    /// Free capacity of each device, in slot order.
    pub(super) devices: Vec<FreeDevice>,
    /// Topology groups of each device, in slot order.
    pub(super) locations: Vec<Location>,
    has_topology: bool,
    pub(super) rack: Option<u32>,
    cpu_milli: i64,
    memory_mib: i64,
    layout: LayoutId,
    pub(super) class: ClassId,
}

/// A set of nodes with identical free capacity.
pub(crate) struct NodeClass {
    pub(super) state: Arc<NodeState>,
    pub(super) value: i64,
    /// Sort key and index of each node.
    pub(super) nodes: BTreeSet<(u64, u32)>,
    /// Breaks ties between equally scored classes by the class's last node. Placement takes a class's first node, so
    /// partly used nodes come before unused nodes. Preferring the fullest or oldest class instead lowers cluster
    /// utilization by whole percentage points.
    pub(super) tie: TieBreaker,
    is_dirty: bool,
}

/// Free capacity of one node. Values are negative if the node is overcommitted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreeNode {
    /// Free CPU, in millicores.
    pub cpu_milli: i64,
    pub memory_mib: i64,
    /// Free milli-GPUs and MiB of each device, in slot order.
    pub devices: Vec<(i32, i64)>,
}

impl Inventory {
    /// Builds the inventory of `pool` from the state.
    pub fn of(state: &State, pool: &PoolName) -> Self {
        if state.provisioning(pool).is_none() {
            return Self::of_nodes(pool, state.nodes().values());
        }
        // A provisioned pool's inventory is rebuilt often, so avoid reading the nodes of other pools.
        let mut nodes: Vec<&Node> = state.nodes_with_idle(pool, 0).collect();
        nodes.sort_unstable_by_key(|&node| &node.description.name);
        Self::of_nodes(pool, nodes)
    }

    /// Builds an inventory from those `nodes` that are ready and in `pool`.
    pub fn of_nodes<'a>(pool: &PoolName, nodes: impl IntoIterator<Item = &'a Node>) -> Self {
        let mut inventory = Self {
            pool: pool.clone(),
            catalogue: Catalogue::default(),
            nodes: Vec::new(),
            positions: BTreeMap::new(),
            vacant: Vec::new(),
            classes: Vec::new(),
            class_ids: BTreeMap::new(),
            populated: Vec::new(),
            dirty: Vec::new(),
            touched: None,
            rankings: Vec::new(),
            ranking_ids: BTreeMap::new(),
            valuation: Valuation::BestFit,
            racks: BTreeMap::new(),
        };
        for node in nodes {
            inventory.refresh_node(node);
        }
        inventory.compact();
        inventory.update_ties();
        inventory
    }

    /// Starts scoring nodes by the expected requests in `mix`. Uses best fit if `mix` is empty or there are no GPUs.
    ///
    /// Computes prices for the entire pool, which can take 0.5 s. See [`MixValues`].
    pub fn learn(&mut self, mix: &Mix) {
        let mut layouts: BTreeMap<LayoutId, usize> = BTreeMap::new();
        for position in self.positions.values() {
            *layouts
                .entry(self.nodes[*position as usize].layout)
                .or_default() += 1;
        }
        let has_devices = layouts
            .keys()
            .any(|layout| !self.catalogue.layouts[*layout as usize].devices.is_empty());
        self.valuation = if mix.is_empty() || !has_devices {
            Valuation::BestFit
        } else {
            Valuation::MixAware(Box::new(MixValues::compute(mix, &layouts, &self.catalogue)))
        };
        self.compact();
    }

    /// Reloads a node's capacity, allocations and readiness.
    pub fn refresh_node(&mut self, node: &Node) {
        let name = &node.description.name;
        if !node.is_ready() || node.description.pool != self.pool {
            self.remove_node(name);
            return;
        }
        let known = self.positions.get(name).copied();
        if known.is_some_and(|position| self.is_up_to_date(position, node)) {
            return;
        }
        let Some(mut free) = self.build_entry(node) else {
            self.remove_node(name);
            return;
        };
        let position = match known {
            Some(position) => {
                self.leave_class(position);
                free.order = self.nodes[position as usize].order;
                self.nodes[position as usize] = free;
                position
            }
            None => {
                free.order = self.order_of(name);
                let position = self.vacant.pop().unwrap_or(self.nodes.len() as u32);
                if position as usize == self.nodes.len() {
                    self.nodes.push(free);
                } else {
                    self.nodes[position as usize] = free;
                }
                self.positions.insert(name.clone(), position);
                position
            }
        };
        self.enter_class(position);
    }

    pub fn remove_node(&mut self, name: &NodeName) {
        if let Some(position) = self.positions.remove(name) {
            self.leave_class(position);
            self.vacant.push(position);
            if let Some(touched) = &mut self.touched {
                touched.push(name.clone());
            }
        }
    }

    /// Starts tracking tentative changes, until [`Self::end_dry_run`].
    pub fn begin_dry_run(&mut self) {
        self.update_ties();
        self.touched = Some(Vec::new());
    }

    /// Returns the nodes that the dry run changed, possibly with duplicates. The caller must refresh them.
    pub fn end_dry_run(&mut self) -> Vec<NodeName> {
        self.touched.take().unwrap_or_default()
    }

    fn order_of(&mut self, name: &NodeName) -> u64 {
        let order = |(_, position): (&NodeName, &u32)| self.nodes[*position as usize].order;
        let before = self
            .positions
            .range::<NodeName, _>(..name)
            .next_back()
            .map_or(0, order);
        match self
            .positions
            .range::<NodeName, _>(name..)
            .next()
            .map(order)
        {
            None => before + ORDER_STEP,
            Some(after) if after - before > 1 => before + (after - before) / 2,
            Some(_) => {
                self.renumber();
                self.order_of(name)
            }
        }
    }

    /// Reassigns evenly spaced sort keys to all nodes.
    fn renumber(&mut self) {
        for (number, position) in (1..).zip(self.positions.values()) {
            self.nodes[*position as usize].order = number * ORDER_STEP;
        }
        for (id, class) in (0..).zip(&mut self.classes) {
            class.nodes = class
                .nodes
                .iter()
                .map(|(_, position)| (self.nodes[*position as usize].order, *position))
                .collect();
            if !class.is_dirty {
                class.is_dirty = true;
                self.dirty.push(id);
            }
        }
        self.update_ties();
    }

    /// Recomputes tie-breakers from each class's current nodes, so that they do not depend on history.
    fn update_ties(&mut self) {
        for id in std::mem::take(&mut self.dirty) {
            let class = &mut self.classes[id as usize];
            class.is_dirty = false;
            let Some((last, _)) = class.nodes.last() else {
                continue;
            };
            if class.tie.0 != *last {
                class.tie = (*last, self.populated.len());
                self.populated.push(id);
            }
        }
    }

    pub fn contains(&self, name: &NodeName) -> bool {
        self.positions.contains_key(name)
    }

    /// Returns a node's free capacity, or `None` if it is not in the inventory.
    pub fn free_on(&self, name: &NodeName) -> Option<FreeNode> {
        let node = &self.nodes[*self.positions.get(name)? as usize];
        Some(FreeNode {
            cpu_milli: node.cpu_milli,
            memory_mib: node.memory_mib,
            devices: node
                .devices
                .iter()
                .map(|device| (device.share_milli, device.memory_mib))
                .collect(),
        })
    }

    /// Allocates resources for each rank of a run, each on a different node. Allocates nothing unless all ranks fit.
    pub fn take<'a>(
        &mut self,
        demand: impl Into<Shape>,
        gang: impl Into<Gang<'a>>,
    ) -> Option<Vec<RankPlacement>> {
        let ranking = self.ranking_for(demand.into());
        let chosen = self.pick(ranking, gang.into())?;
        let mut placements = Vec::with_capacity(chosen.len());
        for (position, devices) in &chosen {
            placements.push(self.nodes[*position as usize].placement(devices));
            self.change(*position, ranking, devices, -1);
        }
        Some(placements)
    }

    /// Frees the resources actually granted to a rank, which may differ from its demand under the current policy.
    pub fn release(&mut self, rank: &Rank) {
        self.change_held(rank, 1);
    }

    pub fn undo_release(&mut self, rank: &Rank) {
        self.change_held(rank, -1);
    }

    fn change_held(&mut self, rank: &Rank, sign: i64) {
        let Some(position) = self.positions.get(&rank.node).copied() else {
            return;
        };
        self.leave_class(position);
        if let Some(touched) = &mut self.touched {
            touched.push(rank.node.clone());
        }
        let node = &mut self.nodes[position as usize];
        let add = |free: i64, held: u64| free.saturating_add(sign * signed(held));
        node.cpu_milli = add(node.cpu_milli, rank.cpu_milli);
        node.memory_mib = add(node.memory_mib, rank.memory_mib);
        for grant in &rank.devices {
            let Some(device) = node.device_ids.iter().position(|id| *id == grant.device) else {
                continue;
            };
            let device = &mut node.devices[device];
            let share_milli = i32::try_from(grant.share_milli).unwrap_or(i32::MAX);
            device.share_milli = device.share_milli.saturating_add(sign as i32 * share_milli);
            device.memory_mib = add(device.memory_mib, grant.memory_mib);
        }
        self.enter_class(position);
    }

    /// Makes some devices of a node unusable, or the entire node if `devices` is `None`. Each call must be undone by
    /// one with `is_withheld` false.
    pub(super) fn set_withheld(
        &mut self,
        name: &NodeName,
        devices: Option<&BTreeSet<DeviceId>>,
        is_withheld: bool,
    ) {
        let Some(position) = self.positions.get(name).copied() else {
            return;
        };
        self.leave_class(position);

        let sign: i32 = if is_withheld { -1 } else { 1 };
        let node = &mut self.nodes[position as usize];
        if let Some(devices) = devices {
            let slots = node.device_ids.iter().zip(&mut node.devices);
            for (_, device) in slots.filter(|(id, _)| devices.contains(*id)) {
                device.share_milli += sign * WHOLE_DEVICE_MILLI as i32;
            }
        } else {
            // An overcommitted node takes no run, not even one that requests no CPUs.
            let cpu_milli = self.catalogue.layouts[node.layout as usize].cpu_milli;
            node.cpu_milli += i64::from(sign) * (signed(cpu_milli) + 1);
        }
        self.enter_class(position);
    }

    /// Undoes [`Self::take`], skipping nodes and devices that have since been removed.
    pub fn deallocate(&mut self, demand: impl Into<Shape>, ranks: &[RankPlacement]) {
        self.change_ranks(demand, ranks, 1);
    }

    /// Undoes [`Self::deallocate`].
    pub fn reallocate(&mut self, demand: impl Into<Shape>, ranks: &[RankPlacement]) {
        self.change_ranks(demand, ranks, -1);
    }

    fn change_ranks(&mut self, demand: impl Into<Shape>, ranks: &[RankPlacement], sign: i64) {
        let ranking = self.ranking_for(demand.into());
        for rank in ranks {
            let Some(position) = self.positions.get(&rank.node).copied() else {
                continue;
            };
            let ids = &self.nodes[position as usize].device_ids;
            let devices: Vec<usize> = rank
                .devices
                .iter()
                .filter_map(|device| ids.iter().position(|id| id == device))
                .collect();
            self.change(position, ranking, &devices, sign);
        }
    }

    /// Frees (`sign` = 1) or allocates (`sign` = -1) the ranking's requested resources on a node and its devices.
    fn change(&mut self, position: u32, ranking: usize, devices: &[usize], sign: i64) {
        self.leave_class(position);
        if let Some(touched) = &mut self.touched {
            touched.push(self.nodes[position as usize].name.clone());
        }
        let ranking = &mut self.rankings[ranking];
        let (cpu_milli, memory_mib) = (
            signed(ranking.shape.cpu_milli),
            signed(ranking.shape.memory_mib),
        );
        let needs: &DeviceNeeds = ranking.needs(&self.catalogue);
        let node = &mut self.nodes[position as usize];
        node.cpu_milli = node.cpu_milli.saturating_add(sign * cpu_milli);
        node.memory_mib = node.memory_mib.saturating_add(sign * memory_mib);
        for device in devices {
            let device = &mut node.devices[*device];
            let need = valuation::need_on(needs, device.kind).unwrap_or_default();
            device.share_milli = device
                .share_milli
                .saturating_add(sign as i32 * need.share_milli);
            device.memory_mib = device.memory_mib.saturating_add(sign * need.memory_mib);
        }
        self.enter_class(position);
    }

    fn leave_class(&mut self, position: u32) {
        let node = &self.nodes[position as usize];
        let class = &mut self.classes[node.class as usize];
        class.nodes.remove(&(node.order, position));
        if !class.is_dirty {
            class.is_dirty = true;
            self.dirty.push(node.class);
        }
    }

    fn enter_class(&mut self, position: u32) {
        if self.classes.len().max(self.populated.len()) > 2 * self.nodes.len() + COMPACTION_SLACK {
            self.compact();
            // Never compact during a dry run, so that its result does not depend on when compaction happens.
            if self.touched.is_none() {
                self.update_ties();
            }
        }
        let state = self.nodes[position as usize].state();
        let class = match self.class_ids.get(&state) {
            Some(class) => *class,
            None => self.add_class(Arc::new(state)),
        };
        let node = &mut self.nodes[position as usize];
        node.class = class;
        let entered = &mut self.classes[class as usize];
        if entered.nodes.is_empty() {
            entered.tie = (node.order, self.populated.len());
            self.populated.push(class);
        }
        entered.nodes.insert((node.order, position));
        if !entered.is_dirty {
            entered.is_dirty = true;
            self.dirty.push(class);
        }
    }

    fn add_class(&mut self, state: Arc<NodeState>) -> ClassId {
        let id = self.classes.len() as ClassId;
        self.classes.push(NodeClass {
            value: self.valuation.value(&self.catalogue, &state),
            state: state.clone(),
            nodes: BTreeSet::new(),
            tie: (0, 0),
            is_dirty: false,
        });
        self.class_ids.insert(state, id);
        id
    }

    /// Drops empty classes, recomputes values and resets the rankings. Preserves the order of classes.
    fn compact(&mut self) {
        let mut classes = std::mem::take(&mut self.classes);
        classes.retain(|class| !class.nodes.is_empty());
        classes.sort_by_key(|class| class.tie.1);
        self.class_ids.clear();
        self.populated.clear();
        self.dirty.clear();
        for ranking in &mut self.rankings {
            ranking.reset();
        }
        for class in classes {
            let id = self.add_class(class.state);
            for (_, position) in &class.nodes {
                self.nodes[*position as usize].class = id;
            }
            let retained = &mut self.classes[id as usize];
            retained.tie = (class.tie.0, self.populated.len());
            retained.nodes = class.nodes;
            retained.is_dirty = true;
            self.populated.push(id);
            self.dirty.push(id);
        }
    }

    fn is_up_to_date(&self, position: u32, node: &Node) -> bool {
        let free = &self.nodes[position as usize];
        let description = &node.description;

        // An agent that registers again replaces the description, so a shared one is unchanged.
        Arc::ptr_eq(&free.description, description)
            && free.cpu_milli == signed(description.cpu_milli) - signed(node.cpu_reserved_milli)
            && free.memory_mib == signed(description.memory_mib) - signed(node.memory_reserved_mib)
            && free
                .devices
                .iter()
                .zip(&node.devices)
                .all(|(cached, grants)| {
                    let kind = &self.catalogue.kinds[usize::from(cached.kind)];
                    (cached.share_milli, cached.memory_mib) == free_of(kind.memory_mib, grants)
                })
    }

    pub(super) fn rack_of(&self, description: &NodeDescription) -> Option<u32> {
        self.racks.get(description.rack.as_ref()?).copied()
    }

    fn build_entry(&mut self, node: &Node) -> Option<NodeEntry> {
        let description = &node.description;
        let mut devices = Vec::with_capacity(description.devices.len());
        for (device, grants) in description.devices.iter().zip(&node.devices) {
            let kind = self.catalogue.kind(DeviceKind {
                model: device.model.clone(),
                memory_mib: device.memory_mib,
            })?;
            let (share_milli, memory_mib) = free_of(device.memory_mib, grants);
            devices.push(FreeDevice {
                kind,
                share_milli,
                memory_mib,
            });
        }
        let mut kinds: Vec<_> = devices.iter().map(|device| device.kind).collect();
        kinds.sort_unstable();
        let layout = self.catalogue.layout(Layout {
            cpu_milli: description.cpu_milli,
            memory_mib: description.memory_mib,
            devices: kinds,
            runtimes: description.runtimes.clone(),
        })?;
        let locations = topology::locations(description);
        if let Some(rack) = &description.rack
            && !self.racks.contains_key(rack)
        {
            let number = u32::try_from(self.racks.len()).unwrap_or(u32::MAX);
            self.racks.insert(rack.clone(), number);
        }
        Some(NodeEntry {
            description: node.description.clone(),
            has_topology: locations
                .iter()
                .any(|location| *location != Location::default()),
            locations,
            rack: self.rack_of(description),
            name: description.name.clone(),
            order: 0,
            device_ids: description
                .devices
                .iter()
                .map(|device| device.id.clone())
                .collect(),
            devices,
            cpu_milli: signed(description.cpu_milli) - signed(node.cpu_reserved_milli),
            memory_mib: signed(description.memory_mib) - signed(node.memory_reserved_mib),
            layout,
            class: ClassId::MAX,
        })
    }
}

/// Returns a device's free milli-GPUs and MiB. A quarantined device has none, even after its grants are released.
fn free_of(memory_mib: u64, grants: &DeviceGrants) -> (i32, i64) {
    let granted = i32::try_from(grants.share_milli).unwrap_or(i32::MAX);
    let (share_milli, memory_mib) = if grants.is_withheld {
        (0, 0)
    } else {
        (WHOLE_DEVICE_MILLI as i32, signed(memory_mib))
    };
    (
        share_milli - granted,
        memory_mib - signed(grants.memory_mib),
    )
}

impl NodeEntry {
    pub(super) fn state(&self) -> NodeState {
        let mut devices = self.devices.clone();
        devices.sort_unstable();
        let mut located = Vec::new();
        if self.has_topology {
            located.extend(
                self.devices
                    .iter()
                    .copied()
                    .zip(self.locations.iter().copied()),
            );
            located.sort_unstable();
        }
        NodeState {
            layout: self.layout,
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            devices,
            topology: located,
        }
    }
}
