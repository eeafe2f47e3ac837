//! Every placement beside what is held and what the plan gave before it.

use crate::allocations::{Books, Placed};
use crate::eligibility::why_not;
use crate::fit::Ask;
use crate::preemptors::Claims;
use crate::{Violation, topology};
use coordinator_admission::DeviceDescription;
use coordinator_core::placement::Placement;
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::State;
use coordinator_scheduler::Plan;
use platform_spec::TenantName;
use std::collections::{BTreeMap, BTreeSet};

/// Which of its run's pools a placement is in, by its first node; the first where it is in none of them.
fn choice(state: &State, run: &Run, placement: &Placement) -> usize {
    let first = placement.members.first();
    let node = first.and_then(|member| state.nodes().get(&member.node));
    node.and_then(|node| {
        let mut pools = run.spec.pools();
        pools.position(|pool| *pool == node.description.pool)
    })
    .unwrap_or(0)
}

/// Judges placements one after another.
pub fn judge<'a>(
    state: &'a State,
    before: &Books<'a>,
    plan: &Plan,
    claims: &Claims<'_>,
    violations: &mut Vec<Violation>,
) -> Placed<'a> {
    // Whether nothing is kept for anybody, so that each could have had any room.
    let is_free_choice = plan.reservations.is_empty() && claims.awaited.is_empty();
    let mut placed = Placed {
        books: before.clone(),
        runs: BTreeMap::new(),
        choices: BTreeMap::new(),
    };
    for placement in &plan.placements {
        let run = state.runs().get(&placement.run);
        let Some(run) = run.filter(|run| run.phase == RunPhase::Queued) else {
            violations.push(Violation::NotWaiting { run: placement.run });
            continue;
        };
        if placed.runs.contains_key(&run.id) {
            violations.push(Violation::PlacedTwice { run: run.id });
            continue;
        }
        if crate::eligibility::is_held(state, run) {
            violations.push(Violation::Held { run: run.id });
        }
        judge_form(run, placement, violations);
        let choice = choice(state, run, placement);
        let mut ask = Ask::of(run, state.policy());
        if let Some(pool) = run.spec.pools().nth(choice) {
            ask = ask.in_pool(pool);
        }
        let ways = ask.clone().each_way(state);
        let any_model = ask;
        let Some(ask) = as_planned(state, &ways, placement) else {
            violations.push(Violation::MixedModels { run: run.id });
            continue;
        };
        let borrows = judge_standing(state, run, ask, &placed.books, violations);
        topology::judge(
            state,
            (run, ask),
            placement,
            &placed.books,
            &plan.reservations,
            is_free_choice,
            violations,
        );
        judge_members(
            state,
            (run, &any_model),
            placement,
            &mut placed.books,
            violations,
        );
        placed.runs.insert(run.id, borrows);
        placed.choices.insert(run.id, choice);
    }
    placed
}

fn judge_form(run: &Run, placement: &Placement, violations: &mut Vec<Violation>) {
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
            asked: run.spec.nodes,
        });
    }
    let mut seen = BTreeSet::new();
    for member in &placement.members {
        if !seen.insert(&member.node) {
            violations.push(Violation::SharedNode {
                run: run.id,
                node: member.node.clone(),
            });
        }
    }
}

/// The way in which it was tried: where it may be on one of several models, all of its devices are of one.
fn as_planned<'w, 'a>(
    state: &State,
    ways: &'w [Ask<'a>],
    placement: &Placement,
) -> Option<&'w Ask<'a>> {
    let planned: Vec<&DeviceDescription> = placement
        .members
        .iter()
        .filter_map(|member| Some((member, state.nodes().get(&member.node)?)))
        .flat_map(|(member, node)| {
            let devices = node.description.devices.iter();
            devices.filter(|device| member.devices.contains(&device.id))
        })
        .collect();
    match ways {
        // Whether a single way accepts them is judged by itself.
        [only] => Some(only),
        _ => ways
            .iter()
            .find(|ask| planned.iter().all(|device| ask.accepts(device))),
    }
}

/// Whether it borrows; and whether it may hold so much more at all.
fn judge_standing(
    state: &State,
    run: &Run,
    ask: &Ask<'_>,
    books: &Books<'_>,
    violations: &mut Vec<Violation>,
) -> bool {
    let used = |model: Option<&str>, name: &TenantName| match ask.pool() {
        Some(pool) => books.used_milli(name, pool, model),
        None => 0,
    };
    match why_not(state, run, ask, books, &used, &used) {
        Ok(borrows) => borrows,
        Err(violation) => {
            violations.push(violation);
            true
        }
    }
}

fn judge_members(
    state: &State,
    (run, ask): (&Run, &Ask<'_>),
    placement: &Placement,
    books: &mut Books<'_>,
    violations: &mut Vec<Violation>,
) {
    for member in &placement.members {
        let name = &member.node;
        let Some(node) = state.nodes().get(name) else {
            violations.push(Violation::WrongNode {
                run: run.id,
                node: name.clone(),
                why: "it does not exist",
            });
            continue;
        };
        if let Some(why) = ask.why_never_on(node) {
            violations.push(Violation::WrongNode {
                run: run.id,
                node: name.clone(),
                why,
            });
        }
        let devices: Vec<&DeviceDescription> = node
            .description
            .devices
            .iter()
            .filter(|device| member.devices.contains(&device.id))
            .collect();
        let (found, planned) = (devices.len() as u64, member.devices.len() as u64);
        if found != ask.devices() || planned != ask.devices() {
            violations.push(Violation::WrongDevices {
                run: run.id,
                node: name.clone(),
                found,
                planned,
                asked: ask.devices(),
            });
        }
        for device in &devices {
            if !ask.accepts(device) {
                violations.push(Violation::WrongModel {
                    run: run.id,
                    device: device.id.clone(),
                    model: device.model.clone(),
                });
            } else if !ask.fits_device(name, device, books) {
                let (share, memory) = books.of_device(name, &device.id);
                violations.push(Violation::DeviceOverfull {
                    run: run.id,
                    device: device.id.clone(),
                    share_milli: share + ask.share_milli(),
                    memory_mib: memory.saturating_add(ask.memory_mib(device)),
                    to_share_mib: ask.to_share_mib(device),
                });
            }
        }
        if !ask.fits_host(node, books) {
            let (cpu, memory) = books.of_node(name);
            violations.push(Violation::NodeOverfull {
                run: run.id,
                node: name.clone(),
                cpu_milli: cpu.saturating_add(ask.cpu_milli()),
                memory_mib: memory.saturating_add(ask.node_memory_mib()),
            });
        }
        books.add(name.clone(), ask.holding(run, devices));
    }
}
