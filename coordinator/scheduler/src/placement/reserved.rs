//! Places runs around advance reservations: off those that are closed to them, and first on their tenant's own.
//! Also keeps them off the nodes that a replica move clears for another run.
//!
//! What is closed depends on the run, so the shared inventory withholds it only for the duration of one search.

use super::inventory::Inventory;
use super::topology::Gang;
use coordinator_core::nodes::Node;
use coordinator_core::placement::RankPlacement;
use coordinator_core::reservations::AdvanceReservation;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{NodeName, RankDemand, WHOLE_DEVICE_MILLI};
use std::collections::BTreeSet;

/// Searches an inventory under the advance reservations at one point in time.
#[derive(Clone, Copy)]
pub struct Placer<'a> {
    state: &'a State,
    now_us: u64,
}

impl<'a> Placer<'a> {
    pub fn new(state: &'a State, now_us: u64) -> Self {
        Self { state, now_us }
    }

    /// Removes the nodes that are closed to every run, so that no search has to withhold them.
    pub fn remove_nodes_in_maintenance(self, inventory: &mut Inventory) {
        for reservation in self.state.advance_reservations().values() {
            if reservation.tenant.is_none() && reservation.is_closed_to_others(self.now_us) {
                reservation
                    .nodes
                    .keys()
                    .for_each(|node| inventory.remove_node(node));
            }
        }
    }

    /// Whether some reservation is closed to the run. If such a run does not fit, another with its demand still may.
    pub fn is_restricted(self, run: &Run) -> bool {
        self.state
            .reservations_closed_to(run.into(), self.now_us..=self.now_us)
            .next()
            .is_some()
    }

    /// Like [`Inventory::take`].
    pub fn take(
        self,
        inventory: &mut Inventory,
        run: &Run,
        demand: &RankDemand,
        gang: Gang<'_>,
    ) -> Option<Vec<RankPlacement>> {
        if self.state.advance_reservations().is_empty() {
            let gang = self.outside_move(inventory, run, gang);
            return inventory.take(demand, gang);
        }

        let ranks = self.choose(inventory, run, demand, gang)?;
        inventory.reallocate(demand, &ranks);
        Some(ranks)
    }

    /// Like [`Inventory::choose`].
    pub fn choose(
        self,
        inventory: &mut Inventory,
        run: &Run,
        demand: &RankDemand,
        gang: Gang<'_>,
    ) -> Option<Vec<RankPlacement>> {
        let gang = self.outside_move(inventory, run, gang);
        let unrestricted = inventory.choose(demand, gang)?;
        if let Some(ranks) = self.choose_in_own_reservations(inventory, run, demand, gang) {
            return Some(ranks);
        }
        if self
            .state
            .reservation_against(run, &unrestricted, self.now_us)
            .is_none()
        {
            return Some(unrestricted);
        }

        self.set_withheld(inventory, run, true);
        let ranks = inventory.choose(demand, gang);
        self.set_withheld(inventory, run, false);
        ranks
    }

    fn outside_move<'g>(self, inventory: &Inventory, run: &Run, gang: Gang<'g>) -> Gang<'g>
    where
        'a: 'g,
    {
        let excluded = self.state.nodes_closed_by_move(run, &inventory.pool);
        Gang { excluded, ..gang }
    }

    fn set_withheld(self, inventory: &mut Inventory, run: &Run, is_withheld: bool) {
        for reservation in self
            .state
            .reservations_closed_to(run.into(), self.now_us..=self.now_us)
        {
            for (node, devices) in &reservation.nodes {
                let devices = reservation.gpus.is_some().then_some(devices);
                inventory.set_withheld(node, devices, is_withheld);
            }
        }
    }

    /// Elsewhere the run could be reclaimed, and would take GPUs from others while the reserved ones stay idle.
    /// Replicas are left to spread as usual, because they outlast the reservation.
    fn choose_in_own_reservations(
        self,
        inventory: &Inventory,
        run: &Run,
        demand: &RankDemand,
        gang: Gang<'_>,
    ) -> Option<Vec<RankPlacement>> {
        if demand.devices == 0 || run.spec.serving.is_some() {
            return None;
        }

        let reservations = self.state.advance_reservations().values();
        let own: Vec<&AdvanceReservation> = reservations
            .filter(|reservation| reservation.is_vacating || reservation.is_active(self.now_us))
            .filter(|reservation| self.state.is_reserved_for(reservation, &run.tenant))
            .collect();
        let names: BTreeSet<&NodeName> = own
            .iter()
            .flat_map(|reservation| reservation.nodes.keys())
            .collect();
        let nodes: Vec<Node> = names
            .into_iter()
            .filter_map(|name| self.free_part(inventory, run, name, &own))
            .collect();

        Inventory::of_nodes(&nodes.first()?.description.pool, &nodes).choose(demand, gang)
    }

    /// Returns a node whose free capacity is what the inventory has left of the reservations in `own`.
    fn free_part(
        self,
        inventory: &Inventory,
        run: &Run,
        name: &NodeName,
        own: &[&AdvanceReservation],
    ) -> Option<Node> {
        let free = inventory.free_on(name)?;
        let open = self
            .state
            .node_as_seen_by(self.state.nodes().get(name)?, run, self.now_us)?;
        let description = &open.description;

        let mut node = Node::new(description.clone());
        node.cpu_reserved_milli = description.cpu_milli.saturating_add_signed(-free.cpu_milli);
        node.memory_reserved_mib = description
            .memory_mib
            .saturating_add_signed(-free.memory_mib);
        for (position, device) in description.devices.iter().enumerate() {
            let (free_milli, free_mib) = free.devices[position];
            let is_own = own
                .iter()
                .any(|reservation| reservation.has_device(name, &device.id));

            let grants = &mut node.devices[position];
            grants.share_milli = WHOLE_DEVICE_MILLI.saturating_add_signed(-free_milli);
            grants.memory_mib = device.memory_mib.saturating_add_signed(-free_mib);
            grants.is_withheld = !is_own || open.devices[position].is_withheld;
        }
        Some(node)
    }
}
