//! Converts reservations to their HTTP views.

use crate::server::Identity;
use coordinator_core::nodes::Node;
use coordinator_core::reservations::{AdvanceReservation, Displacement};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_proto::http::{
    NodeReservationView, ReservationEffect, ReservationView, ReservedNodeView, ReservedRunView,
};
use platform_spec::Role;

/// Builds a reservation's view, without the runs and quotas of tenants that the caller may not see.
pub fn reservation_view(
    state: &State,
    identity: &Identity,
    reservation: &AdvanceReservation,
    now_us: u64,
) -> ReservationView {
    let nodes: Vec<ReservedNodeView> = reservation
        .nodes
        .keys()
        .map(|name| ReservedNodeView {
            name: name.to_string(),
            devices: state
                .nodes()
                .get(name)
                .map(|node| reserved_indices(reservation, node))
                .unwrap_or_default(),
        })
        .collect();

    let runs = state.runs_in_reservation(reservation).into_iter();
    let runs = runs
        .filter(|run| identity.may_see(&run.tenant))
        .map(|run| ReservedRunView {
            run: run.id.to_string(),
            tenant: run.tenant.to_string(),
            user: run.user.to_string(),
            effect: effect(state, reservation, run, now_us),
        });

    let mut warnings = Vec::new();
    if identity.role.includes(Role::PlatformAdmin) {
        warnings.extend(state.reservation_side_effects(reservation, now_us));
    }
    if reservation
        .tenant
        .as_ref()
        .is_some_and(|tenant| identity.may_see(tenant))
    {
        warnings.extend(state.reservation_obstacles(reservation));
    }

    ReservationView {
        name: reservation.name.clone(),
        tenant: reservation.tenant.as_ref().map(ToString::to_string),
        from_us: reservation.from_us,
        until_us: reservation.until_us,
        active: reservation.is_active(now_us),
        entire_nodes: reservation.gpus.is_none(),
        gpus: nodes.iter().map(|node| node.devices.len() as u64).sum(),
        nodes,
        reason: reservation.reason.clone(),
        created_by: reservation.created_by.clone(),
        runs: runs.collect(),
        warnings,
        dry_run: false,
    }
}

/// Lists the reservations that have a part of the node, by start.
pub fn of_node(state: &State, node: &Node) -> Vec<NodeReservationView> {
    let all = state.advance_reservations().values();
    let mut reservations: Vec<_> = all
        .filter(|reservation| reservation.nodes.contains_key(&node.description.name))
        .collect();
    reservations.sort_by_key(|reservation| reservation.from_us);

    reservations
        .into_iter()
        .map(|reservation| NodeReservationView {
            name: reservation.name.clone(),
            active: reservation.is_active(now_us(state)),
            devices: reserved_indices(reservation, node),
            description: reservation.describe(&state.policy().time_zone),
        })
        .collect()
}

/// Returns the time that the next log entry would get. The state's own time stands still on a quiet cluster.
pub fn now_us(state: &State) -> u64 {
    coordinator_driver::now_us().max(state.time_us())
}

fn reserved_indices(reservation: &AdvanceReservation, node: &Node) -> Vec<u32> {
    let devices = node.description.devices.iter();
    devices
        .filter(|device| reservation.has_device(&node.description.name, &device.id))
        .map(|device| device.index)
        .collect()
}

fn effect(
    state: &State,
    reservation: &AdvanceReservation,
    run: &Run,
    now_us: u64,
) -> ReservationEffect {
    match state.displacement(reservation, run, now_us) {
        Some(Displacement::Preempt) => ReservationEffect::Preempted,
        Some(Displacement::Move) => ReservationEffect::Moved,
        Some(Displacement::Evict) => ReservationEffect::Evicted,
        None if run.stop_reason().is_some() => ReservationEffect::Stopping,
        None if state.is_reserved_for(reservation, &run.tenant) => ReservationEffect::Stays,
        None => ReservationEffect::EndsInTime,
    }
}
