//! Checks that each run with a reservation can start on time, and that no backfilled run delays it.
//!
//! End times are recomputed from time limits, allowing one minute to start or to stop. If the reserving run is within
//! its guaranteed quota, preemptible runs are assumed to end after their minimum run time plus a 30-second grace
//! period. Whether such a preemption is permitted is checked when it happens.

use crate::Violation;
use crate::allocations::Allocations;
use crate::fit::RankRequest;
use coordinator_admission::DeviceDescription;
use coordinator_core::nodes::Node;
use coordinator_core::placement::RankPlacement;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use coordinator_scheduler::backfill::Reservation;
use platform_spec::RunId;
use std::collections::BTreeSet;

/// Time allowed for a run to start or to stop.
const START_STOP_MARGIN_US: u64 = 60_000_000;

/// Time allowed for a preempted run to save a checkpoint.
const PREEMPTION_GRACE_US: u64 = 30_000_000;

/// Checks every reservation. `allocations` must include the plan's placements.
pub fn check(
    state: &State,
    plan: &Plan,
    allocations: &Allocations<'_>,
    now_us: u64,
    violations: &mut Vec<Violation>,
) {
    for (position, reservation) in plan.reservations.iter().enumerate() {
        let Some(run) = state.runs().get(&reservation.run) else {
            violations.push(Violation::NotQueued {
                run: reservation.run,
            });
            continue;
        };
        check_well_formed(run, reservation, violations);
        check_start_time(
            state,
            run,
            reservation,
            &plan.reservations[..position],
            allocations,
            now_us,
            violations,
        );
        check_backfill(state, plan, run, reservation, now_us, violations);
    }
}

fn check_well_formed(run: &Run, reservation: &Reservation, violations: &mut Vec<Violation>) {
    let nodes: BTreeSet<_> = reservation.ranks.iter().map(|rank| &rank.node).collect();
    if run.phase != RunPhase::Queued {
        violations.push(Violation::NotQueued { run: run.id });
    }
    if nodes.len() != run.spec.nodes as usize || nodes.len() != reservation.ranks.len() {
        violations.push(Violation::IncompleteGang {
            run: run.id,
            planned: nodes.len(),
            requested: run.spec.nodes,
        });
    }
}

/// Checks that every rank fits at the reserved start time, if time limits hold and no other run starts.
fn check_start_time(
    state: &State,
    run: &Run,
    reservation: &Reservation,
    before: &[Reservation],
    allocations: &Allocations<'_>,
    now_us: u64,
    violations: &mut Vec<Violation>,
) {
    let Some(start_us) = reservation.start_us else {
        return;
    };
    let request = RankRequest::new(run, state.policy());
    let gone: Vec<RunId> = state
        .runs()
        .values()
        .filter(|other| {
            let preempted_end_us = preempted_end_us(state, run, other, now_us);
            let preempted_end_us = preempted_end_us.filter(|_| reservation.guaranteed);
            let ends = [latest_end_us(other, now_us), preempted_end_us];
            ends.into_iter().flatten().any(|end_us| end_us <= start_us)
        })
        .map(|other| other.id)
        .collect();
    let mut projected = allocations.without(&gone);
    // Earlier reservations occupy their devices until their own runs end.
    for other in before {
        let Some(holder) = state.runs().get(&other.run) else {
            continue;
        };
        let end_us = other
            .start_us
            .zip(limit_us(holder))
            .map(|(start_us, limit_us)| start_us.saturating_add(limit_us + START_STOP_MARGIN_US));
        if end_us.is_some_and(|end_us| end_us <= start_us) {
            continue;
        }
        let other_request = RankRequest::new(holder, state.policy());
        for rank in &other.ranks {
            if let Some(node) = state.nodes().get(&rank.node) {
                let allocation = other_request.allocation(holder, devices(node, rank));
                projected.add(rank.node.clone(), allocation);
            }
        }
    }
    for rank in &reservation.ranks {
        let fits = state.nodes().get(&rank.node).is_some_and(|node| {
            let devices = devices(node, rank);
            request.fits(node, &projected)
                && devices.len() as u64 == request.devices()
                && devices
                    .iter()
                    .all(|device| request.fits_device(&rank.node, device, &projected))
        });
        if !fits {
            violations.push(Violation::InfeasibleReservation {
                run: run.id,
                node: rank.node.clone(),
                start_us,
            });
        }
    }
}

/// Checks that runs placed on reserved devices (backfill) end before the reservation starts.
fn check_backfill(
    state: &State,
    plan: &Plan,
    run: &Run,
    reservation: &Reservation,
    now_us: u64,
    violations: &mut Vec<Violation>,
) {
    let Some(start_us) = reservation.start_us else {
        return;
    };
    let until_us = start_us.max(reservation.backfill_until_us);
    let request = RankRequest::new(run, state.policy());
    for placement in &plan.placements {
        let Some(backfilled) = state.runs().get(&placement.run) else {
            continue;
        };
        let end_us = limit_us(backfilled).map(|limit_us| now_us + START_STOP_MARGIN_US + limit_us);
        if end_us.is_some_and(|end_us| end_us <= until_us) {
            continue;
        }
        let other_request = RankRequest::new(backfilled, state.policy());
        let conflicts = placement.members.iter().any(|placed| {
            let reserved = reservation
                .ranks
                .iter()
                .find(|reserved| reserved.node == placed.node);
            let node = state.nodes().get(&placed.node);
            reserved.zip(node).is_some_and(|(reserved, node)| {
                node.provisioned.is_some()
                    || devices(node, placed)
                        .iter()
                        .filter(|device| reserved.devices.contains(&device.id))
                        .any(|device| {
                            other_request.share_of(device) + request.share_of(device) > 1000
                                || other_request.memory_mib(device) + request.memory_mib(device)
                                    > request.allocatable_mib(device)
                        })
            })
        });
        if conflicts {
            violations.push(Violation::DelaysReservation {
                run: run.id,
                by: backfilled.id,
                end_us,
                until_us,
            });
        }
    }
}

fn devices<'n>(node: &'n Node, rank: &RankPlacement) -> Vec<&'n DeviceDescription> {
    let devices = node.description.devices.iter();
    devices
        .filter(|device| rank.devices.contains(&device.id))
        .collect()
}

fn limit_us(run: &Run) -> Option<u64> {
    run.time_limit_ms()
        .map(|limit_ms| limit_ms.saturating_mul(1000))
}

/// Returns the latest end time of an active or newly placed run, or `None` if it is unbounded.
fn latest_end_us(run: &Run, now_us: u64) -> Option<u64> {
    let attempt = run
        .attempts
        .last()
        .filter(|_| run.phase == RunPhase::Active);
    let Some(attempt) = attempt else {
        return limit_us(run).map(|limit_us| now_us + START_STOP_MARGIN_US + limit_us);
    };
    if attempt.stopping.is_some() {
        return Some(now_us + START_STOP_MARGIN_US);
    }
    let limit_us = limit_us(run)?;
    Some(match attempt.started_us {
        Some(started_us) => started_us + limit_us + START_STOP_MARGIN_US,
        None => now_us.max(attempt.placed_us + START_STOP_MARGIN_US) + limit_us,
    })
}

/// Returns when `other` would end if preempted for `run`, or `None` if it cannot be preempted.
fn preempted_end_us(state: &State, run: &Run, other: &Run, now_us: u64) -> Option<u64> {
    let attempt = other
        .attempts
        .last()
        .filter(|_| other.phase == RunPhase::Active)?;
    let is_below = other.tenant != run.tenant || other.spec.priority < run.spec.priority;
    let min_run_us = state.policy().minimum_run_ms.saturating_mul(1000);
    (other.spec.preemptible && is_below)
        .then(|| now_us.max(attempt.placed_us.saturating_add(min_run_us)) + PREEMPTION_GRACE_US)
}
