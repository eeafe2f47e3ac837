//! The checker detects plans that fit but violate topology, queue order or reservation rules.

use coordinator_fixtures::*;
use coordinator_scheduler::{Plan, plan};
use platform_checker::{Violation, check_plan};
use platform_spec::{RankPhase, RunId, WorkloadSpec};

const MINUTE_US: u64 = 60_000_000;

/// A description, a mutation of the plan, and a predicate for the expected violation.
type Case = (&'static str, fn(&mut Plan), fn(&Violation) -> bool);

/// Asserts that the planner's plan is valid and that each mutation is detected.
fn check(world: &World, table: &[Case]) {
    let valid = plan(&world.state, world.now_us);
    let found = check_plan(&world.state, &valid, world.now_us);
    assert_eq!(found, [], "the unmodified plan should be valid: {valid:#?}");
    for (case, mutate, is_expected) in table {
        let mut invalid = valid.clone();
        mutate(&mut invalid);
        let found = check_plan(&world.state, &invalid, world.now_us);
        assert!(found.iter().any(is_expected), "{case}: {found:#?}");
    }
}

/// Adds a node with two NVLink islands of four GPUs.
fn join_with_islands(world: &mut World, name: &str) {
    let mut description = describe(name, "default", "8xA100-80G");
    for device in &mut description.devices {
        device.wiring.nvlink_island = Some(device.index / 4);
    }
    world.join(description);
}

fn in_racks(spread: bool) -> World {
    let mut world = World::new();
    for (name, rack) in [("node-1", "r1"), ("node-2", "r1"), ("node-3", "r2")] {
        let mut description = describe(name, "default", "2xA100-80G");
        description.rack = Some(rack.to_owned());
        world.join(description);
    }
    world.submit(WorkloadSpec {
        nodes: 2,
        spread,
        ..gpus(2)
    });
    world
}

fn limited(minutes: u64, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms: Some(minutes * 60_000),
        ..spec
    }
}

#[test]
fn detects_gpus_on_one_node_needlessly_chosen_from_separate_nvlink_groups() {
    let mut world = World::new();
    join_with_islands(&mut world, "node-1");
    join_with_islands(&mut world, "node-2");
    for device in [0, 1, 4, 5, 6] {
        let run = world.submit(gpus(1));
        world.place_on(run, &[("node-1", &[device])]);
    }
    let run = world.submit(gpus(3));
    assert_eq!(run, RunId(6));
    check(
        &world,
        &[
            (
                "another node has a free island",
                |plan| plan.placements = vec![placement(RunId(6), 1, &[("node-1", &[2, 3, 7])])],
                |found| {
                    matches!(found, Violation::SplitOverIslands { fits_on, .. }
                        if fits_on.as_str() == "node-2")
                },
            ),
            (
                "the same node has a free island",
                |plan| plan.placements = vec![placement(RunId(6), 1, &[("node-2", &[2, 3, 4])])],
                |found| {
                    matches!(found, Violation::SplitOverIslands { node, fits_on, .. }
                        if node == fits_on)
                },
            ),
        ],
    );
}

#[test]
fn detects_multi_node_run_on_wrong_number_of_racks() {
    check(
        &in_racks(false),
        &[(
            "two racks",
            |plan| {
                let ranks: [(&str, &[u32]); 2] = [("node-1", &[0, 1]), ("node-3", &[0, 1])];
                plan.placements = vec![placement(RunId(1), 1, &ranks)];
            },
            |found| {
                matches!(
                    found,
                    Violation::WrongRacks {
                        racks: 2,
                        needed: 1,
                        ..
                    }
                )
            },
        )],
    );
    check(
        &in_racks(true),
        &[(
            "one rack",
            |plan| {
                let ranks: [(&str, &[u32]); 2] = [("node-1", &[0, 1]), ("node-2", &[0, 1])];
                plan.placements = vec![placement(RunId(1), 1, &ranks)];
            },
            |found| {
                matches!(
                    found,
                    Violation::WrongRacks {
                        racks: 1,
                        needed: 2,
                        ..
                    }
                )
            },
        )],
    );
}

#[test]
fn detects_queue_order_violation_within_tenant() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let runs = [world.submit(gpus(1)), world.submit(gpus(2))];
    assert_eq!(runs, [RunId(1), RunId(2)]);
    check(
        &world,
        &[(
            "submitted later, and larger",
            |plan| plan.placements = vec![placement(RunId(2), 1, &[("node-1", &[0, 1])])],
            |found| {
                matches!(
                    found,
                    Violation::Overtaken {
                        run: RunId(1),
                        by: RunId(2)
                    }
                )
            },
        )],
    );
}

#[test]
fn detects_infeasible_or_delayed_reservation() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    for (node, minutes) in [("node-1", 60), ("node-2", 30)] {
        let run = world.submit(limited(minutes, gpus(1)));
        world.place_on(run, &[(node, &[0])]);
        world.report(run, 0, RankPhase::Running);
    }
    world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(2)
    });
    world.now_us += 5 * MINUTE_US;
    let forever = world.submit(gpus(1));
    assert_eq!(forever, RunId(4));
    check(
        &world,
        &[
            (
                "reservation starts one microsecond too early",
                |plan| {
                    let start_us = &mut plan.reservations[0].start_us;
                    *start_us = start_us.map(|start_us| start_us - 1);
                },
                |found| {
                    matches!(found, Violation::InfeasibleReservation { run: RunId(3), node, .. }
                        if node.as_str() == "node-1")
                },
            ),
            (
                "reservation covers half of the gang",
                |plan| drop(plan.reservations[0].ranks.pop()),
                |found| matches!(found, Violation::IncompleteGang { run: RunId(3), .. }),
            ),
            (
                "reservation for a run that is not queued",
                |plan| plan.reservations[0].run = RunId(1),
                |found| matches!(found, Violation::NotQueued { run: RunId(1) }),
            ),
            (
                "backfilled run has no time limit",
                |plan| plan.placements = vec![placement(RunId(4), 1, &[("node-1", &[1])])],
                |found| {
                    matches!(
                        found,
                        Violation::DelaysReservation {
                            run: RunId(3),
                            by: RunId(4),
                            end_us: None,
                            ..
                        }
                    )
                },
            ),
        ],
    );
}
