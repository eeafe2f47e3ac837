//! Decides from the stored advance reservations which nodes and GPUs a run may use, and which runs they protect.

use coordinator_core::reservations::AdvanceReservation;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{DeviceId, NodeName, RankPhase};

const SECOND_US: u64 = 1_000_000;
pub const GRACE_US: u64 = 30 * SECOND_US;

/// Whether a reservation keeps the run off a device, or off the entire node if `device` is `None`. The run may be
/// placed at any time from `first_us` to `last_us`.
pub fn is_closed(
    state: &State,
    run: &Run,
    (first_us, last_us): (u64, u64),
    node: &NodeName,
    device: Option<&DeviceId>,
) -> bool {
    state.advance_reservations().values().any(|reservation| {
        covers(reservation, node, device)
            && first_us < reservation.until_us
            && !is_owner(state, reservation, run)
            && !leaves_within(run, reservation.from_us.saturating_sub(last_us))
    })
}

/// Whether all of `victim` is in active reservations that are for its tenant but not for the preemptor's.
pub fn is_protected(state: &State, victim: &Run, preemptor: &Run, now_us: u64) -> bool {
    let protects = |node: &NodeName, device: Option<&DeviceId>| {
        state.advance_reservations().values().any(|reservation| {
            (reservation.from_us..reservation.until_us).contains(&now_us)
                && covers(reservation, node, device)
                && is_owner(state, reservation, victim)
                && !is_owner(state, reservation, preemptor)
        })
    };

    let ranks = victim
        .attempts
        .last()
        .into_iter()
        .flat_map(|attempt| &attempt.members);
    ranks
        .filter(|rank| rank.phase != RankPhase::Ended)
        .all(|rank| match &rank.devices[..] {
            [] => protects(&rank.node, None),
            grants => grants
                .iter()
                .all(|grant| protects(&rank.node, Some(&grant.device))),
        })
}

fn covers(reservation: &AdvanceReservation, node: &NodeName, device: Option<&DeviceId>) -> bool {
    let devices = reservation.nodes.get(node);
    devices.is_some_and(|devices| {
        reservation.gpus.is_none() || device.is_some_and(|device| devices.contains(device))
    })
}

fn is_owner(state: &State, reservation: &AdvanceReservation, run: &Run) -> bool {
    std::iter::successors(Some(&run.tenant), |tenant| {
        state.tenants().get(*tenant)?.parent.as_ref()
    })
    .any(|tenant| Some(tenant) == reservation.tenant.as_ref())
}

fn leaves_within(run: &Run, left_us: u64) -> bool {
    if run.spec.serving.is_some() {
        return left_us > 600 * SECOND_US;
    }

    let warning_us = run
        .spec
        .warning
        .map_or(0, |warning| warning.before_ms.min(300_000) * 1000);
    let can_be_stopped = run.spec.preemptible && left_us > GRACE_US + warning_us;
    can_be_stopped
        || run
            .time_limit_ms()
            .is_some_and(|limit_ms| limit_ms.saturating_add(60_000) <= left_us / 1000)
}
