//! Tests reservations for large runs, and backfill of the reserved devices.

use coordinator_core::commands::{self, Command};
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::backfill::{LIMIT_OVERHEAD_US, MAX_RESERVATIONS, Reservation};
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::plan;
use platform_spec::{RankPhase, RunId, WorkloadSpec};
use proptest::prelude::*;
use std::collections::BTreeSet;

const SECOND_US: u64 = 1_000_000;
const MINUTE_US: u64 = 60 * SECOND_US;

fn limited(minutes: u64, spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms: Some(minutes * 60_000),
        ..spec
    }
}

fn large_gang(nodes: u32, each: u32) -> WorkloadSpec {
    WorkloadSpec {
        nodes,
        ..gpus(each)
    }
}

/// Device count and time limit in minutes of the run on one node.
type Held = (u32, Option<u64>);

fn running_on(world: &mut World, spec: WorkloadSpec, node: &str, devices: &[u32]) -> RunId {
    let run = world.submit(spec);
    world.place_on(run, &[(node, devices)]);
    world.report(run, 0, RankPhase::Running);
    run
}

fn reservations(world: &World) -> Vec<Reservation> {
    plan(&world.state, world.now_us).reservations
}

/// Applies a no-op command to advance the state's clock to the test's clock.
fn sync_clock(world: &mut World) {
    world.accept(Command::Place(commands::Place {
        placements: Vec::new(),
    }));
}

fn nodes(reservation: &Reservation) -> BTreeSet<&str> {
    reservation
        .ranks
        .iter()
        .map(|member| member.node.as_str())
        .collect()
}

/// Builds two 2-GPU nodes, each with one GPU busy for up to an hour, and a gang that needs all four GPUs.
fn with_waiting_gang() -> (World, [RunId; 2], RunId) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let holders = [
        running_on(&mut world, limited(60, gpus(1)), "node-1", &[0]),
        running_on(&mut world, limited(30, gpus(1)), "node-2", &[1]),
    ];
    let gang = world.submit(large_gang(2, 2));
    (world, holders, gang)
}

#[test]
fn long_waiting_multi_node_run_keeps_nodes_reserved_until_it_starts() {
    let (mut world, holders, gang) = with_waiting_gang();
    assert!(reservations(&world).is_empty());
    world.now_us += 5 * MINUTE_US;
    let reserved = reservations(&world);
    assert_eq!(reserved.len(), 1);
    assert_eq!(reserved[0].run, gang);
    assert_eq!(nodes(&reserved[0]), BTreeSet::from(["node-1", "node-2"]));
    let longest_us = SECOND_US + 60 * MINUTE_US + LIMIT_OVERHEAD_US;
    assert_eq!(reserved[0].start_us, Some(longest_us));

    let forever = world.submit(gpus(1));
    let too_long = world.submit(limited(56, gpus(1)));
    let short = world.submit(limited(50, gpus(1)));
    assert_eq!(
        world.plan_and_place(),
        [short],
        "only the short run can backfill"
    );
    for run in [holders[0], holders[1], short] {
        world.end(run, 0, EndKind::Exited { code: 0 });
    }
    assert_eq!(world.plan_and_place(), [gang]);
    let waiting = [forever, too_long].map(|run| world.run(run).attempts.len());
    assert_eq!(waiting, [0, 0]);
}

#[test]
fn small_run_overtakes_multi_node_run_that_has_no_reservation_yet() {
    let (mut world, _, _) = with_waiting_gang();
    let forever = world.submit(gpus(1));
    assert_eq!(world.plan_and_place(), [forever]);
}

#[test]
fn other_runs_can_start_on_nodes_outside_a_reservation() {
    let (mut world, _, gang) = with_waiting_gang();
    world.now_us += 5 * MINUTE_US;
    world.join(describe("node-3", "default", "T4-16G"));
    let forever = world.submit(gpus(1));
    assert_eq!(nodes(&reservations(&world)[0]).len(), 2);
    assert_eq!(world.plan_and_place(), [forever]);
    assert_eq!(reservations(&world)[0].run, gang);
}

#[test]
fn reserves_only_required_devices() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G"), ("node-2", "A100-80G")]);
    running_on(&mut world, limited(60, gpus(1)), "node-2", &[0]);
    let gang = world.submit(gang(2));
    world.now_us += 5 * MINUTE_US;
    assert_eq!(reservations(&world)[0].run, gang);
    let three: Vec<RunId> = (0..3).map(|_| world.submit(gpus(1))).collect();
    let fourth = world.submit(gpus(1));
    assert_eq!(world.plan_and_place(), three);
    assert!(world.run(fourth).attempts.is_empty());
}

#[test]
fn reserves_nodes_by_end_time_then_by_gpus_to_free() {
    let table: &[(&[Held], &[&str])] = &[
        (
            &[(1, None), (2, Some(90)), (2, Some(60))],
            &["node-2", "node-3"],
        ),
        (
            &[(2, None), (1, None), (2, Some(60))],
            &["node-2", "node-3"],
        ),
        (
            &[(2, Some(30)), (2, Some(20)), (1, Some(60))],
            &["node-1", "node-2"],
        ),
        (
            &[(2, Some(60)), (1, Some(60)), (1, Some(60))],
            &["node-2", "node-3"],
        ),
    ];
    for (held, expected) in table {
        let mut world = World::new();
        for (position, (count, minutes)) in held.iter().enumerate() {
            let name = format!("node-{}", position + 1);
            world.join(describe(&name, "default", "2xA100-80G"));
            let spec = WorkloadSpec {
                time_limit_ms: minutes.map(|minutes| minutes * 60_000),
                ..gpus(*count)
            };
            let devices: Vec<u32> = (0..*count).collect();
            running_on(&mut world, spec, &name, &devices);
        }
        world.submit(large_gang(2, 2));
        world.now_us += 5 * MINUTE_US;
        let reserved = reservations(&world);
        let expected: BTreeSet<&str> = expected.iter().copied().collect();
        assert_eq!(nodes(&reserved[0]), expected, "{held:?}");
    }
}

#[test]
fn backfill_is_limited_to_reservation_delay_when_end_is_unknown() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let forever = running_on(&mut world, gpus(1), "node-1", &[0]);
    let large = world.submit(gpus(2));
    world.now_us += 5 * MINUTE_US;
    let reserved = reservations(&world);
    assert_eq!(reserved[0].start_us, None);
    let _long = world.submit(limited(10, gpus(1)));
    let short = world.submit(limited(4, gpus(1)));
    assert_eq!(world.plan_and_place(), [short]);
    world.end(forever, 0, EndKind::Exited { code: 0 });
    // Backfill stops once all runs that predate the reservation have ended.
    world.submit(limited(1, gpus(1)));
    assert_eq!(world.plan_and_place(), []);
    world.end(short, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [large]);
}

#[test]
fn borrower_reservation_does_not_block_run_within_quota() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let holder = world.submit_for("guests", limited(60, gpus(1)));
    world.plan_and_place();
    world.report(holder, 0, RankPhase::Running);
    let borrower = world.submit_for("guests", gpus(4));
    world.now_us += 5 * MINUTE_US;
    let reserved = reservations(&world);
    assert_eq!((reserved[0].run, reserved[0].guaranteed), (borrower, false));
    let other = world.submit_for("guests", gpus(1));
    assert_eq!(world.plan_and_place(), []);
    let owner = world.submit_for("nlp", gpus(2));
    assert_eq!(world.plan_and_place(), [owner]);
    assert!(world.run(other).attempts.is_empty());
}

#[test]
fn borrowers_take_turns_to_reserve_nodes_without_a_time_limit() {
    for (holder, expected) in [(gpus(1), 1), (limited(60, gpus(1)), 2)] {
        let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
        world.quota("default", 2, None, None);
        for node in ["node-1", "node-2"] {
            running_on(&mut world, holder.clone(), node, &[0]);
        }
        world.submit_for("ads", gpus(8));
        world.submit_for("vision", gpus(8));

        world.now_us += 5 * MINUTE_US;
        assert_eq!(reservations(&world).len(), expected);

        world.now_us += 14 * 24 * 60 * MINUTE_US;
        assert_eq!(
            reservations(&world).len(),
            2,
            "nobody waits for a turn forever"
        );
    }
}

#[test]
fn limits_reservations_per_tenant_and_pool() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G")]);
    let holder = running_on(&mut world, limited(60, gpus(1)), "node-1", &[0]);
    for count in 0..6 {
        for _ in 0..2 {
            world.submit_for(&format!("team-{count}"), gpus(8));
        }
    }
    world.now_us += 5 * MINUTE_US;
    let reserved = reservations(&world);
    let tenants: BTreeSet<_> = reserved
        .iter()
        .map(|reserved| &world.run(reserved.run).tenant)
        .collect();
    assert_eq!(
        (reserved.len(), tenants.len()),
        (MAX_RESERVATIONS, MAX_RESERVATIONS)
    );
    assert!(
        reserved
            .iter()
            .skip(1)
            .all(|later| later.start_us.is_none() && later.run > reserved[0].run),
        "the others wait for the first, which has no time limit"
    );
    world.end(holder, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place(), [reserved[0].run]);
}

#[test]
fn explain_reports_reservation_and_backfill_time_limit() {
    let (mut world, _, gang) = with_waiting_gang();
    world.now_us += 5 * MINUTE_US;
    let small = world.submit(gpus(1));
    let pair = world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(1)
    });
    sync_clock(&mut world);
    let waiting = explain(&world.state, world.run(gang));
    assert_eq!(waiting.tier, WaitKind::WaitingForCapacity);
    assert_eq!(
        waiting.reasons,
        [
            "2 of 2 nodes: GPUs exhausted",
            "devices of 2 nodes (node-2, node-1) are kept free for this run: it starts within 3360 s, \
             based on the time limits of the runs there"
        ]
    );
    for run in [small, pair] {
        let waiting = explain(&world.state, world.run(run));
        assert_eq!(waiting.tier, WaitKind::WaitingForReserved);
        assert_eq!(
            waiting.summary,
            format!("the free capacity is reserved for {gang}")
        );
        assert_eq!(
            waiting.reasons,
            [format!(
                "devices of 2 nodes (node-2, node-1) are reserved for {gang}, which has been waiting for 300 s"
            )]
        );
        assert_eq!(
            waiting.hint.as_deref(),
            Some("to use the idle capacity before run-3 starts, use --time-limit 3300s or less")
        );
    }
}

#[test]
fn preempting_run_avoids_nodes_reserved_for_run_within_quota() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xT4-16G")]);
    world.quota("nlp", 2, None, None);
    world.quota("vision", 2, None, None);
    let small = WorkloadSpec {
        cpu_milli: Some(1_000),
        ..gpus(1)
    };
    let holder = world.submit_for("nlp", limited(60, small));
    world.place_on(holder, &[("node-1", &[0])]);
    world.report(holder, 0, RankPhase::Running);
    let borrower = world.submit_for("guests", gpus(2));
    world.place_on(borrower, &[("node-2", &[0, 1])]);
    // This run must wait for CPUs that another run of the same tenant holds.
    let whole = WorkloadSpec {
        cpu_milli: Some(64_000),
        gpu_model: Some("A100".to_owned()),
        ..gpus(1)
    };
    world.set_policy(|policy| policy.minimum_run_ms = 3_600_000);
    let own = world.submit_for("nlp", whole);
    world.now_us += 5 * MINUTE_US;
    let reserved = reservations(&world);
    assert_eq!(reserved[0].run, own);
    world.set_policy(|policy| policy.minimum_run_ms = 0);
    let pair = world.submit_for("vision", gang(2));
    assert_eq!(
        world.plan_and_preempt(),
        [],
        "the second rank would need the node reserved for nlp"
    );
    world.cancel(pair);
    world.submit_for("vision", gpus(2));
    assert_eq!(world.plan_and_preempt(), [borrower]);
}

/// A run submitted while the gang waits.
#[derive(Debug, Clone)]
struct Arrival {
    after_s: u64,
    tenant: usize,
    devices: u32,
    limit_s: u64,
    /// Setup time, in seconds. After setup, the run lasts `runs_percent` of its time limit, which may exceed 100.
    install_s: u64,
    runs_percent: u64,
}

fn arrivals() -> impl Strategy<Value = Vec<Arrival>> {
    let arrival = (
        1_u64..90,
        0_usize..3,
        1_u32..4,
        1_u64..1_200,
        0_u64..60,
        1_u64..110,
    )
        .prop_map(
            |(after_s, tenant, devices, limit_s, install_s, runs_percent)| Arrival {
                after_s,
                tenant,
                devices,
                limit_s,
                install_s,
                runs_percent,
            },
        );
    proptest::collection::vec(arrival, 60..160)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SimEvent {
    Begin(RunId),
    End(RunId),
    Arrive(usize),
}

const TENANTS: [&str; 3] = ["default", "nlp", "vision"];

/// Simulates the arrivals and returns the gang's wait time, or `None` if it never started.
fn gang_wait_us(nodes: u32, arrivals: &[Arrival], gang_after: usize) -> Option<u64> {
    let mut world = World::new();
    for node in 0..nodes {
        world.join(describe(&format!("node-{node}"), "default", "3xA100-80G"));
    }
    let mut events: BTreeSet<(u64, SimEvent)> = BTreeSet::new();
    let mut at_us = world.now_us;
    for (position, arrival) in arrivals.iter().enumerate() {
        at_us += arrival.after_s * SECOND_US;
        events.insert((at_us, SimEvent::Arrive(position)));
    }
    let mut shapes: std::collections::BTreeMap<RunId, Arrival> = std::collections::BTreeMap::new();
    let mut gang: Option<(RunId, u64)> = None;
    while let Some((at_us, next)) = events.pop_first() {
        world.now_us = world.now_us.max(at_us);
        match next {
            SimEvent::Arrive(position) => {
                let arrival = &arrivals[position];
                let run = world.submit_for(
                    TENANTS[arrival.tenant],
                    WorkloadSpec {
                        time_limit_ms: Some(arrival.limit_s * 1000),
                        ..gpus(arrival.devices)
                    },
                );
                shapes.insert(run, arrival.clone());
                if position == gang_after {
                    // Cancel all queued runs, so that the multi-node run is first in the queue.
                    for run in world.state.live().clone() {
                        if world.run(run).attempts.is_empty() {
                            world.cancel(run);
                        }
                    }
                    gang = Some((
                        world.submit_for("research", large_gang(nodes, 3)),
                        world.now_us,
                    ));
                }
            }
            SimEvent::Begin(run) => {
                world.report(run, 0, RankPhase::Running);
            }
            SimEvent::End(run) => {
                world.end(run, 0, EndKind::Exited { code: 0 });
            }
        }
        for run in world.plan_and_place() {
            let Some(arrival) = shapes.get(&run) else {
                let since_us = gang.expect("a run without an arrival must be the gang").1;
                return Some(world.now_us - since_us);
            };
            let begins_us = world.now_us + arrival.install_s * SECOND_US;
            let killed_us = 30 * SECOND_US * (arrival.runs_percent.saturating_sub(100)) / 10;
            let ran_us = arrival.limit_s * SECOND_US * arrival.runs_percent.min(100) / 100;
            events.insert((begins_us, SimEvent::Begin(run)));
            events.insert((begins_us + ran_us + killed_us + 1, SimEvent::End(run)));
        }
    }
    None
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// Small runs with time limits cannot starve a gang that needs the whole pool. If first in the queue and from an
    /// idle tenant, the gang waits at most: reservation delay + longest time limit + setup and stop overhead.
    #[test]
    fn run_that_needs_whole_pool_waits_a_bounded_time(
        nodes in 1_u32..5,
        arrivals in arrivals(),
        gang_after in 0_usize..60,
    ) {
        let longest_us = arrivals.iter().map(|arrival| arrival.limit_s).max().unwrap_or(0) * SECOND_US;
        let waited_us = gang_wait_us(nodes, &arrivals, gang_after);
        let bound_us = 5 * MINUTE_US + longest_us + 2 * LIMIT_OVERHEAD_US;
        prop_assert!(
            waited_us.is_some_and(|waited_us| waited_us <= bound_us),
            "gang waited {waited_us:?} us, expected at most {bound_us}"
        );
    }
}
