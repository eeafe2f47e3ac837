//! The free capacity of a pool, with nodes in equal state grouped into classes.

use super::class::{Catalogue, FreeDevice, Kind, Layout, LayoutId, NodeState, Place, signed};
use super::filling::FillingValues;
use super::mix::Mix;
use super::ranking::{ClassId, Ranking, Tie};
use super::shape::Shape;
use super::topology::{self, Gang};
use super::valuation::{self, Needs, Valuation};
use coordinator_admission::{DeviceWiring, NodeDescription};
use coordinator_core::nodes::{DeviceGrants, Node};
use coordinator_core::placement::MemberPlacement;
use coordinator_core::runs::Member;
use coordinator_core::state::State;
use platform_spec::{DeviceId, NodeName, PoolName, WHOLE_DEVICE_MILLI};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Classes and entries of the log beyond twice what the nodes need, before both are tidied.
const SPARE: usize = 4_096;
/// What lies between the places of two nodes that came in order: room for as many again to come
/// between, halving it each time, before all get new places.
const ORDER_STEP: u64 = 1 << 32;

/// Free capacity of a pool's ready nodes: taken, given back, and refreshed node by node.
///
/// Lives as long as one likes: [`Self::refresh_node`] and [`Self::remove_node`] follow the state. One
/// that was kept chooses as one made anew would: nodes are ordered by name, and what a plan tries on it
/// lies between [`Self::begin_trial`] and [`Self::end_trial`].
pub struct Inventory {
    pool: PoolName,
    pub(super) catalogue: Catalogue,
    pub(super) nodes: Vec<Free>,
    pub(super) positions: BTreeMap<NodeName, u32>,
    /// Positions of removed nodes, for the next ones.
    vacant: Vec<u32>,
    pub(super) classes: Vec<Class>,
    class_ids: BTreeMap<Arc<NodeState>, ClassId>,
    /// Classes in the order in which a first node came to them: what rankings have yet to look at.
    pub(super) populated: Vec<ClassId>,
    /// Classes whose nodes are not those by which ties were settled.
    unsettled: Vec<ClassId>,
    /// Nodes that the trial under way has changed.
    tried: Option<Vec<NodeName>>,
    pub(super) rankings: Vec<Ranking>,
    pub(super) ranking_ids: BTreeMap<Shape, usize>,
    pub(super) valuation: Valuation,
    /// Racks seen so far, by number.
    pub(super) racks: BTreeMap<String, u32>,
}

/// One node.
pub(super) struct Free {
    pub(super) name: NodeName,
    /// Its place among the nodes, in the order of their names.
    pub(super) order: u64,
    pub(super) device_ids: Vec<DeviceId>,
    /// In the node's own order.
    pub(super) devices: Vec<FreeDevice>,
    /// What they share, in the same order.
    pub(super) places: Vec<Place>,
    /// As it was described: what `places` was made of.
    wiring: Vec<DeviceWiring>,
    is_wired: bool,
    pub(super) rack: Option<u32>,
    cpu_milli: i64,
    memory_mib: i64,
    layout: LayoutId,
    pub(super) class: ClassId,
}

/// Nodes in equal state.
pub(crate) struct Class {
    pub(super) state: Arc<NodeState>,
    pub(super) worth: i64,
    /// Each by its order, with its position.
    pub(super) nodes: BTreeSet<(u64, u32)>,
    /// Orders classes of equal loss: the last of its nodes when it was populated. Nodes are taken from
    /// the first, so the order is one fixed order of nodes, in which those already begun come before
    /// those that wait untouched. Any other rule (the fuller state, the older) is a bias that adds
    /// up to points of the cluster.
    pub(super) tie: Tie,
    is_unsettled: bool,
}

/// What is free on one node. Less than nothing where more is held than the node now has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FreeNode {
    /// CPU, in thousandths.
    pub cpu_milli: i64,
    /// Memory, MiB.
    pub memory_mib: i64,
    /// Each device in the node's order: thousandths, memory in MiB.
    pub devices: Vec<(i32, i64)>,
}

impl Inventory {
    /// The free capacity of a pool, as the state has it.
    pub fn of(state: &State, pool: &PoolName) -> Self {
        Self::of_nodes(pool, state.nodes().values())
    }

    /// The free capacity of these nodes, of those that are ready and in the pool.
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
            unsettled: Vec::new(),
            tried: None,
            rankings: Vec::new(),
            ranking_ids: BTreeMap::new(),
            valuation: Valuation::Tight,
            racks: BTreeMap::new(),
        };
        for node in nodes {
            inventory.refresh_node(node);
        }
        inventory.tidy();
        inventory.settle_ties();
        inventory
    }

    /// Values nodes by what this mix would still fill there, from now on. An empty mix, or a pool
    /// without devices, leaves them packed tightly.
    ///
    /// Settles prices on the whole pool, which may take half a second: see [`FillingValues`].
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
            Valuation::Tight
        } else {
            Valuation::Filling(Box::new(FillingValues::settle(
                mix,
                &layouts,
                &self.catalogue,
            )))
        };
        self.tidy();
    }

    /// Takes over what the state says of a node: what it has, what it granted, whether it is ready.
    pub fn refresh_node(&mut self, node: &Node) {
        let name = &node.description.name;
        if !node.is_ready() || node.description.pool != self.pool {
            self.remove_node(name);
            return;
        }
        let known = self.positions.get(name).copied();
        if known.is_some_and(|position| self.agrees(position, node)) {
            return;
        }
        let Some(mut free) = self.read(node) else {
            self.remove_node(name);
            return;
        };
        let position = match known {
            Some(position) => {
                self.leave(position);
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
        self.enter(position);
    }

    /// Forgets a node.
    pub fn remove_node(&mut self, name: &NodeName) {
        if let Some(position) = self.positions.remove(name) {
            self.leave(position);
            self.vacant.push(position);
            if let Some(tried) = &mut self.tried {
                tried.push(name.clone());
            }
        }
    }

    /// What is done from here on is only tried, until [`Self::end_trial`].
    pub fn begin_trial(&mut self) {
        self.settle_ties();
        self.tried = Some(Vec::new());
    }

    /// Ends a trial and names the nodes that it changed, some of them more than once: what holds of
    /// them is to be taken from the state again.
    pub fn end_trial(&mut self) -> Vec<NodeName> {
        self.tried.take().unwrap_or_default()
    }

    /// A place among the nodes for a name that has none.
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
                self.spread_orders();
                self.order_of(name)
            }
        }
    }

    /// Gives every node a new place, with room between.
    fn spread_orders(&mut self) {
        for (place, position) in (1..).zip(self.positions.values()) {
            self.nodes[*position as usize].order = place * ORDER_STEP;
        }
        for (id, class) in (0..).zip(&mut self.classes) {
            class.nodes = class
                .nodes
                .iter()
                .map(|(_, position)| (self.nodes[*position as usize].order, *position))
                .collect();
            if !class.is_unsettled {
                class.is_unsettled = true;
                self.unsettled.push(id);
            }
        }
        self.settle_ties();
    }

    /// Has classes of equal loss ordered by the nodes that they have now, whatever came before.
    fn settle_ties(&mut self) {
        for id in std::mem::take(&mut self.unsettled) {
            let class = &mut self.classes[id as usize];
            class.is_unsettled = false;
            let Some((last, _)) = class.nodes.last() else {
                continue;
            };
            if class.tie.0 != *last {
                class.tie = (*last, self.populated.len());
                self.populated.push(id);
            }
        }
    }

    /// Whether a node takes anything.
    pub fn has(&self, name: &NodeName) -> bool {
        self.positions.contains_key(name)
    }

    /// What is free on a node, `None` when it takes nothing.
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

    /// Takes room for this many members, each on a node of its own, or nothing.
    pub fn take<'a>(
        &mut self,
        demand: impl Into<Shape>,
        gang: impl Into<Gang<'a>>,
    ) -> Option<Vec<MemberPlacement>> {
        let ranking = self.rank(demand.into());
        let chosen = self.pick(ranking, gang.into())?;
        let mut placements = Vec::with_capacity(chosen.len());
        for (position, devices) in &chosen {
            placements.push(self.nodes[*position as usize].placement(devices));
            self.change(*position, ranking, devices, -1);
        }
        Some(placements)
    }

    /// Gives back what a member was granted: not what its run would be given by the caps of today.
    pub fn release(&mut self, member: &Member) {
        self.change_held(member, 1);
    }

    /// Takes what [`Self::release`] gave.
    pub fn hold_again(&mut self, member: &Member) {
        self.change_held(member, -1);
    }

    fn change_held(&mut self, member: &Member, sign: i64) {
        let Some(position) = self.positions.get(&member.node).copied() else {
            return;
        };
        self.leave(position);
        if let Some(tried) = &mut self.tried {
            tried.push(member.node.clone());
        }
        let node = &mut self.nodes[position as usize];
        let add = |free: i64, held: u64| free.saturating_add(sign * signed(held));
        node.cpu_milli = add(node.cpu_milli, member.cpu_milli);
        node.memory_mib = add(node.memory_mib, member.memory_mib);
        for grant in &member.devices {
            let Some(device) = node.device_ids.iter().position(|id| *id == grant.device) else {
                continue;
            };
            let device = &mut node.devices[device];
            let share_milli = i32::try_from(grant.share_milli).unwrap_or(i32::MAX);
            device.share_milli = device.share_milli.saturating_add(sign as i32 * share_milli);
            device.memory_mib = add(device.memory_mib, grant.memory_mib);
        }
        self.enter(position);
    }

    /// Gives back what [`Self::take`] took for these members. Nodes and devices that are not here any
    /// more are passed over.
    pub fn give_back(&mut self, demand: impl Into<Shape>, members: &[MemberPlacement]) {
        self.change_members(demand, members, 1);
    }

    /// Takes what [`Self::give_back`] gave.
    pub fn take_back(&mut self, demand: impl Into<Shape>, members: &[MemberPlacement]) {
        self.change_members(demand, members, -1);
    }

    fn change_members(&mut self, demand: impl Into<Shape>, members: &[MemberPlacement], sign: i64) {
        let ranking = self.rank(demand.into());
        for member in members {
            let Some(position) = self.positions.get(&member.node).copied() else {
                continue;
            };
            let ids = &self.nodes[position as usize].device_ids;
            let devices: Vec<usize> = member
                .devices
                .iter()
                .filter_map(|device| ids.iter().position(|id| id == device))
                .collect();
            self.change(position, ranking, &devices, sign);
        }
    }

    /// Adds `sign` times the ranking's shape to what is free on these devices of a node.
    fn change(&mut self, position: u32, ranking: usize, devices: &[usize], sign: i64) {
        self.leave(position);
        if let Some(tried) = &mut self.tried {
            tried.push(self.nodes[position as usize].name.clone());
        }
        let ranking = &mut self.rankings[ranking];
        let (cpu_milli, memory_mib, share_milli) = (
            signed(ranking.shape.cpu_milli),
            signed(ranking.shape.memory_mib),
            i32::try_from(ranking.shape.share_milli).unwrap_or(i32::MAX),
        );
        let needs: &Needs = ranking.needs(&self.catalogue);
        let node = &mut self.nodes[position as usize];
        node.cpu_milli = node.cpu_milli.saturating_add(sign * cpu_milli);
        node.memory_mib = node.memory_mib.saturating_add(sign * memory_mib);
        for device in devices {
            let device = &mut node.devices[*device];
            let need_mib = valuation::need(needs, device.kind).unwrap_or(0);
            device.share_milli = device.share_milli.saturating_add(sign as i32 * share_milli);
            device.memory_mib = device.memory_mib.saturating_add(sign * need_mib);
        }
        self.enter(position);
    }

    /// Takes a node out of its class.
    fn leave(&mut self, position: u32) {
        let node = &self.nodes[position as usize];
        let class = &mut self.classes[node.class as usize];
        class.nodes.remove(&(node.order, position));
        if !class.is_unsettled {
            class.is_unsettled = true;
            self.unsettled.push(node.class);
        }
    }

    /// Puts a node into the class of its state.
    fn enter(&mut self, position: u32) {
        if self.classes.len().max(self.populated.len()) > 2 * self.nodes.len() + SPARE {
            self.tidy();
            // A trial must not depend on when this happens.
            if self.tried.is_none() {
                self.settle_ties();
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
        if !entered.is_unsettled {
            entered.is_unsettled = true;
            self.unsettled.push(class);
        }
    }

    fn add_class(&mut self, state: Arc<NodeState>) -> ClassId {
        let id = self.classes.len() as ClassId;
        self.classes.push(Class {
            worth: self.valuation.worth(&self.catalogue, &state),
            state: state.clone(),
            nodes: BTreeSet::new(),
            tie: (0, 0),
            is_unsettled: false,
        });
        self.class_ids.insert(state, id);
        id
    }

    /// Forgets empty classes, and has everything valued and ranked anew. The order of classes stays.
    fn tidy(&mut self) {
        let mut classes = std::mem::take(&mut self.classes);
        classes.retain(|class| !class.nodes.is_empty());
        classes.sort_by_key(|class| class.tie.1);
        self.class_ids.clear();
        self.populated.clear();
        self.unsettled.clear();
        for ranking in &mut self.rankings {
            ranking.forget();
        }
        for class in classes {
            let id = self.add_class(class.state);
            for (_, position) in &class.nodes {
                self.nodes[*position as usize].class = id;
            }
            let kept = &mut self.classes[id as usize];
            kept.tie = (class.tie.0, self.populated.len());
            kept.nodes = class.nodes;
            kept.is_unsettled = true;
            self.populated.push(id);
            self.unsettled.push(id);
        }
    }

    /// Whether a node is here as the state has it now.
    fn agrees(&self, position: u32, node: &Node) -> bool {
        let free = &self.nodes[position as usize];
        let layout = &self.catalogue.layouts[free.layout as usize];
        let description = &node.description;
        layout.cpu_milli == description.cpu_milli
            && layout.memory_mib == description.memory_mib
            && free.cpu_milli == signed(description.cpu_milli) - signed(node.cpu_reserved_milli)
            && free.memory_mib == signed(description.memory_mib) - signed(node.memory_reserved_mib)
            && free.devices.len() == description.devices.len()
            && layout.runtimes == description.runtimes
            && free.rack.is_some() == description.rack.is_some()
            && free.rack == self.rack_of(description)
            && (0..free.devices.len()).all(|at| {
                let (device, grants) = (&description.devices[at], &node.devices[at]);
                let here = &free.devices[at];
                let kind = &self.catalogue.kinds[usize::from(here.kind)];
                kind.memory_mib == device.memory_mib
                    && kind.model == device.model
                    && free.device_ids[at] == device.id
                    && free.wiring[at] == device.wiring
                    && (here.share_milli, here.memory_mib) == free_of(device.memory_mib, grants)
            })
    }

    pub(super) fn rack_of(&self, description: &NodeDescription) -> Option<u32> {
        self.racks.get(description.rack.as_ref()?).copied()
    }

    fn read(&mut self, node: &Node) -> Option<Free> {
        let description = &node.description;
        let mut devices = Vec::with_capacity(description.devices.len());
        for (device, grants) in description.devices.iter().zip(&node.devices) {
            let kind = self.catalogue.kind(Kind {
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
        let places = topology::places(description);
        if let Some(rack) = &description.rack
            && !self.racks.contains_key(rack)
        {
            let number = u32::try_from(self.racks.len()).unwrap_or(u32::MAX);
            self.racks.insert(rack.clone(), number);
        }
        Some(Free {
            is_wired: places.iter().any(|place| *place != Place::default()),
            places,
            wiring: description.devices.iter().map(|at| at.wiring).collect(),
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

/// Thousandths and MiB that are free of a device. Of one that is withheld nothing is, even once it is given back.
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

impl Free {
    pub(super) fn state(&self) -> NodeState {
        let mut devices = self.devices.clone();
        devices.sort_unstable();
        let mut wired = Vec::new();
        if self.is_wired {
            wired.extend(
                self.devices
                    .iter()
                    .copied()
                    .zip(self.places.iter().copied()),
            );
            wired.sort_unstable();
        }
        NodeState {
            layout: self.layout,
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            devices,
            wired,
        }
    }
}
