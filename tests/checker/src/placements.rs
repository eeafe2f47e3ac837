//! Checks each placement against the existing allocations and the plan's earlier placements.

use crate::allocations::{Allocations, AppliedPlacements};
use crate::eligibility::check_quota;
use crate::fit::RankRequest;
use crate::preemptors::PendingPreemptions;
use crate::{Violation, topology};
use coordinator_admission::DeviceDescription;
use coordinator_core::placement::Placement;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::TenantName;
use std::collections::{BTreeMap, BTreeSet};

/// Returns the position of the placement's pool in the run's list of pools, or 0 if it is not listed.
fn choice(state: &State, run: &Run, placement: &Placement) -> usize {
    let first = placement.members.first();
    let node = first.and_then(|rank| state.nodes().get(&rank.node));
    node.and_then(|node| {
        let mut pools = run.spec.pools();
        pools.position(|pool| *pool == node.description.pool)
    })
    .unwrap_or(0)
}

pub fn check<'a>(
    state: &'a State,
    before: &Allocations<'a>,
    plan: &Plan,
    pending: &PendingPreemptions<'_>,
    violations: &mut Vec<Violation>,
) -> AppliedPlacements<'a> {
    // Without reservations or pending preemptions, the planner could have chosen any free capacity.
    let is_unconstrained = plan.reservations.is_empty()
        && state.advance_reservations().is_empty()
        && pending.preemptors.is_empty();
    let mut placed = AppliedPlacements {
        allocations: before.clone(),
        runs: BTreeMap::new(),
        choices: BTreeMap::new(),
    };
    for placement in &plan.placements {
        let run = state.runs().get(&placement.run);
        let Some(run) = run.filter(|run| run.phase == RunPhase::Queued && run.hold.is_none())
        else {
            violations.push(Violation::NotQueued { run: placement.run });
            continue;
        };
        if placed.runs.contains_key(&run.id) {
            violations.push(Violation::PlacedTwice { run: run.id });
            continue;
        }
        if crate::eligibility::is_blocked(state, run) {
            violations.push(Violation::Blocked { run: run.id });
        }
        check_well_formed(run, placement, violations);
        let choice = choice(state, run, placement);
        let mut request = RankRequest::new(run, state.policy());
        if let Some(pool) = run.spec.pools().nth(choice) {
            request = request.in_pool(pool);
        }
        let variants = request.clone().split_by_model(state);
        let any_model = request;
        let Some(request) = matching_variant(state, &variants, placement) else {
            violations.push(Violation::MixedModels { run: run.id });
            continue;
        };
        let borrows = check_placement_quota(state, run, request, &placed.allocations, violations);
        topology::check(
            state,
            (run, request),
            placement,
            &placed.allocations,
            &plan.reservations,
            is_unconstrained,
            violations,
        );
        check_ranks(
            state,
            (run, &any_model),
            placement,
            &mut placed.allocations,
            violations,
        );
        placed.runs.insert(run.id, borrows);
        placed.choices.insert(run.id, choice);
    }
    placed
}

fn check_well_formed(run: &Run, placement: &Placement, violations: &mut Vec<Violation>) {
    let next = run.attempts.len() as u64 + 1;
    if u64::from(placement.attempt) != next {
        violations.push(Violation::WrongAttempt {
            run: run.id,
            planned: placement.attempt,
            next,
        });
    }
    if placement.members.len() as u64 != u64::from(run.spec.nodes) {
        violations.push(Violation::IncompleteGang {
            run: run.id,
            planned: placement.members.len(),
            requested: run.spec.nodes,
        });
    }
    let mut seen = BTreeSet::new();
    for rank in &placement.members {
        if !seen.insert(&rank.node) {
            violations.push(Violation::SharedNode {
                run: run.id,
                node: rank.node.clone(),
            });
        }
    }
}

/// Returns the request for the GPU model that the placement uses, or `None` if the placement mixes GPU models.
fn matching_variant<'w, 'a>(
    state: &State,
    variants: &'w [RankRequest<'a>],
    placement: &Placement,
) -> Option<&'w RankRequest<'a>> {
    let planned: Vec<&DeviceDescription> = placement
        .members
        .iter()
        .filter_map(|rank| Some((rank, state.nodes().get(&rank.node)?)))
        .flat_map(|(rank, node)| {
            let devices = node.description.devices.iter();
            devices.filter(|device| rank.devices.contains(&device.id))
        })
        .collect();
    match variants {
        // No need to compare GPU models here: `check_ranks` reports a mismatch.
        [only] => Some(only),
        _ => variants
            .iter()
            .find(|request| planned.iter().all(|device| request.accepts(device))),
    }
}

/// Records any quota violation of a placement, and returns whether the run exceeds its guaranteed quota (borrows).
fn check_placement_quota(
    state: &State,
    run: &Run,
    request: &RankRequest<'_>,
    allocations: &Allocations<'_>,
    violations: &mut Vec<Violation>,
) -> bool {
    let used = |model: Option<&str>, name: &TenantName| match request.pool() {
        Some(pool) => allocations.used_milli(name, pool, model),
        None => 0,
    };
    match check_quota(state, run, request, allocations, &used, &used) {
        Ok(borrows) => borrows,
        Err(violation) => {
            violations.push(violation);
            true
        }
    }
}

fn check_ranks(
    state: &State,
    (run, request): (&Run, &RankRequest<'_>),
    placement: &Placement,
    allocations: &mut Allocations<'_>,
    violations: &mut Vec<Violation>,
) {
    for rank in &placement.members {
        let name = &rank.node;
        let Some(node) = state.nodes().get(name) else {
            violations.push(Violation::WrongNode {
                run: run.id,
                node: name.clone(),
                reason: "node does not exist",
            });
            continue;
        };
        if let Some(reason) = request.ineligibility_reason(node) {
            violations.push(Violation::WrongNode {
                run: run.id,
                node: name.clone(),
                reason,
            });
        }
        let devices: Vec<&DeviceDescription> = node
            .description
            .devices
            .iter()
            .filter(|device| rank.devices.contains(&device.id))
            .collect();
        let (found, planned) = (devices.len() as u64, rank.devices.len() as u64);
        if found != request.devices() || planned != request.devices() {
            violations.push(Violation::WrongDevices {
                run: run.id,
                node: name.clone(),
                found,
                planned,
                requested: request.devices(),
            });
        }
        for device in &devices {
            if !request.accepts(device) {
                violations.push(Violation::WrongModel {
                    run: run.id,
                    device: device.id.clone(),
                    model: device.model.clone(),
                });
            } else if !request.fits_device(name, device, allocations) {
                let (share, memory) = allocations.device_usage(name, &device.id);
                violations.push(Violation::DeviceOvercommitted {
                    run: run.id,
                    device: device.id.clone(),
                    share_milli: share + request.share_of(device),
                    memory_mib: memory.saturating_add(request.memory_mib(device)),
                    allocatable_mib: request.allocatable_mib(device),
                });
            }
        }
        if !request.fits_host(node, allocations) {
            let (cpu, memory) = allocations.node_usage(name);
            violations.push(Violation::NodeOvercommitted {
                run: run.id,
                node: name.clone(),
                cpu_milli: cpu.saturating_add(request.cpu_milli()),
                memory_mib: memory.saturating_add(request.node_memory_mib()),
            });
        }
        allocations.add(name.clone(), request.allocation(run, devices));
    }
}
