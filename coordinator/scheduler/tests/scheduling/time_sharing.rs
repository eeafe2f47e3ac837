//! Tests pools that favor runs with little GPU time used: time slices between borrowers, and moving small runs.

use coordinator_core::commands::{self, Command};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, StopReason};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::plan;
use platform_spec::{
    CHECKPOINTS_LEVEL, PoolOrder, RankPhase, RunId, TIME_SHARING_LEVEL, WorkloadSpec,
};

const MINUTE_US: u64 = 60_000_000;
/// Long enough for a time-sharing pool to demote a one-GPU run once for its GPU usage, but not twice.
const HOUR_US: u64 = 60 * MINUTE_US;

fn least_attained_world(nodes: &[(&str, &str)], level: u32) -> World {
    let mut world = World::with_nodes(nodes);
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
    world.order(PoolOrder::LeastAttained, None);
    world
}

fn reason(world: &World, run: RunId) -> Option<StopReason> {
    world.run(run).stop_reason().cloned()
}

/// Builds a pool of three GPUs: tenant `nlp` uses its quota of one, and `ads` and `vision` borrow one each.
fn lent_evenly(level: u32) -> (World, RunId) {
    let mut world = least_attained_world(&[("node-1", "3xA100-80G")], level);
    world.quota("nlp", 1, None, None);
    world.submit_for("nlp", gpus(1));
    let long = world.submit_for("ads", gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    world.submit_for("vision", gpus(1));
    world.plan_and_place();
    world.now_us += MINUTE_US;
    (world, long)
}

#[test]
fn taking_turns_preempts_borrowing_runs_but_not_runs_within_quota() {
    let (mut world, long) = lent_evenly(TIME_SHARING_LEVEL);
    let short = world.submit_for("vision", gpus(1));
    world.submit_for("vision", gpus(1));
    assert_eq!(world.plan_and_preempt(), [long]);
    let by_level = StopReason::TimeSlice { claimant: short };
    assert_eq!(reason(&world, long), Some(by_level));
    world.end(long, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [short]);
    world.now_us += MINUTE_US;
    assert_eq!(
        world.plan_and_preempt(),
        [],
        "ads is below its fair share but has more attained service"
    );
}

#[test]
fn tenants_do_not_take_turns_on_gpus_at_older_feature_level() {
    let (mut world, _) = lent_evenly(TIME_SHARING_LEVEL - 1);
    world.submit_for("vision", gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
}

#[test]
fn run_that_used_most_gpu_time_is_preempted_first() {
    let mut world = least_attained_world(&[("node-1", "2xA100-80G")], TIME_SHARING_LEVEL);
    let oldest = world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += 4 * HOUR_US;
    world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    world.submit(gpus(1));
    assert_eq!(world.plan_and_preempt(), [oldest]);
}

/// Builds a one-GPU pool in which a long run has just started after waiting a day, and a new run is queued.
fn with_aged_run(level: u32) -> (World, RunId) {
    let mut world = least_attained_world(&[("node-1", "1xA100-80G")], level);
    let long = world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    let other = world.submit(WorkloadSpec {
        preemptible: false,
        ..gpus(1)
    });
    assert_eq!(world.plan_and_preempt(), [long]);
    world.end(long, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [other]);
    world.now_us += 23 * HOUR_US;
    world.submit(gpus(1));
    world.now_us += HOUR_US;
    world.end(other, 0, EndKind::Exited { code: 0 });
    assert_eq!(
        world.plan_and_place(),
        [long],
        "the aged run should precede the first level"
    );
    (world, long)
}

#[test]
fn run_that_waited_one_day_is_not_preempted_for_one_hour() {
    let (mut world, long) = with_aged_run(TIME_SHARING_LEVEL);
    let slice_end_us = world.now_us + HOUR_US;
    world.now_us += MINUTE_US;
    let meanwhile = plan(&world.state, world.now_us);
    assert!(meanwhile.is_empty());
    assert_eq!(meanwhile.replan_at_us, Some(slice_end_us));
    world.now_us = slice_end_us;
    assert_eq!(world.plan_and_preempt(), [long]);
}

#[test]
fn long_waiting_run_gets_unlimited_time_slice_at_older_feature_level() {
    let (mut world, long) = with_aged_run(TIME_SHARING_LEVEL - 1);
    world.now_us += 2 * HOUR_US;
    assert_eq!(world.plan_and_preempt(), []);
    let level = TIME_SHARING_LEVEL;
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
    assert_eq!(world.plan_and_preempt(), [long]);
}

#[test]
fn preempting_run_does_not_take_node_being_freed_for_another_run() {
    let nodes = ["node-1", "node-2", "node-3", "node-4"].map(|name| (name, "4xA100-80G"));
    let mut world = least_attained_world(&nodes, TIME_SHARING_LEVEL);
    let first = world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(4)
    });
    world.place_on(
        first,
        &[("node-1", &[0, 1, 2, 3]), ("node-2", &[0, 1, 2, 3])],
    );
    let [second, _] = ["node-3", "node-4"].map(|node| {
        let run = world.submit(gpus(2));
        world.place_on(run, &[(node, &[0, 1])]);
        run
    });
    world.now_us += 2 * HOUR_US;
    let gang = world.submit(WorkloadSpec {
        nodes: 3,
        ..gpus(2)
    });
    let whole = world.submit(gpus(4));
    let preemptions = [(first, gang), (second, whole)].map(|(run, preemptor)| Preemption {
        run,
        attempt: 1,
        claimant: preemptor,
        moves_to: None,
    });
    world.accept(Command::Preempt(commands::Preempt {
        preemptions: preemptions.into(),
    }));
    world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
}

/// Two 4-GPU nodes with a 1-GPU run on each, and a queued run that needs a full node.
fn fragmented(mut world: World, small: WorkloadSpec) -> (World, [RunId; 2], RunId) {
    let small_runs = ["node-1", "node-2"].map(|node| {
        let run = world.submit(small.clone());
        world.place_on(run, &[(node, &[0])]);
        run
    });
    world.now_us += MINUTE_US;
    let large = world.submit(gpus(4));
    (world, small_runs, large)
}

const TWO_NODES: &[(&str, &str)] = &[("node-1", "4xA100-80G"), ("node-2", "4xA100-80G")];

#[test]
fn small_run_is_moved_to_another_node_so_large_run_fits() {
    let world = least_attained_world(TWO_NODES, TIME_SHARING_LEVEL);
    let (mut world, small_runs, large) = fragmented(world, gpus(1));
    let [moved] = world.plan_and_preempt()[..] else {
        panic!("expected one of {small_runs:?} to migrate");
    };
    assert_eq!(
        reason(&world, moved),
        Some(StopReason::Moved { claimant: large })
    );
    assert_eq!(world.plan_and_preempt(), [], "expected no second migration");
    world.end(moved, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [large, moved]);
}

/// [`fragmented`], with the small runs within the quota of `ads` and a large run that would borrow.
fn fragmented_within_quota() -> (World, RunId) {
    let mut world = least_attained_world(TWO_NODES, TIME_SHARING_LEVEL);
    world.quota("ads", 2, None, None);
    world.quota("nlp", 4, None, None);
    let small = WorkloadSpec {
        tenant: Some(tenant_name("ads")),
        ..gpus(1)
    };
    let (world, _, borrower) = fragmented(world, small);
    (world, borrower)
}

fn preemptors(world: &World) -> Vec<RunId> {
    let preemptions = plan(&world.state, world.now_us).preemptions;
    preemptions
        .iter()
        .map(|preemption| preemption.claimant)
        .collect()
}

#[test]
fn borrowers_reservation_does_not_prevent_moving_runs_for_run_within_quota() {
    let (mut world, borrower) = fragmented_within_quota();
    world.now_us += 5 * MINUTE_US;
    assert_eq!(preemptors(&world), [borrower]);
    let owner = world.submit_for("nlp", gpus(4));
    assert_eq!(
        plan(&world.state, world.now_us).reservations[0].run,
        borrower
    );
    assert_eq!(preemptors(&world), [owner]);
    let moved = world.plan_and_preempt()[0];
    world.end(moved, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [owner, moved]);
}

#[test]
fn moving_runs_for_run_within_quota_wins_over_time_slicing_for_borrower() {
    let (mut world, other) = fragmented_within_quota();
    world.cancel(other);
    world.now_us += HOUR_US;
    let borrower = world.submit_for("ads", gpus(4));
    let uncontested = &plan(&world.state, world.now_us).preemptions[0];
    assert_eq!(
        (uncontested.claimant, &uncontested.moves_to),
        (borrower, &None)
    );
    let owner = world.submit_for("nlp", gpus(4));
    assert_eq!(preemptors(&world), [owner]);
}

#[test]
fn moving_a_run_is_reconsidered_after_its_minimum_run_time() {
    let mut world = least_attained_world(TWO_NODES, TIME_SHARING_LEVEL);
    let small_runs = ["node-1", "node-2"].map(|node| {
        let run = world.submit(gpus(1));
        world.place_on(run, &[(node, &[0])]);
        run
    });
    let large = world.submit(gpus(4));
    let may_move_us = world
        .state
        .exempt_until_us(world.run(small_runs[0]), world.run(large));
    assert_eq!(
        plan(&world.state, world.now_us).replan_at_us,
        Some(may_move_us)
    );
}

#[test]
fn no_run_is_moved_while_cancelled_run_is_freeing_enough_gpus() {
    let nodes = [TWO_NODES, &[("node-3", "4xA100-80G")]].concat();
    let mut world = least_attained_world(&nodes, TIME_SHARING_LEVEL);
    let leaving = world.submit(gpus(4));
    world.place_on(leaving, &[("node-3", &[0, 1, 2, 3])]);
    let (mut world, ..) = fragmented(world, gpus(1));
    assert!(!plan(&world.state, world.now_us).is_empty());
    world.cancel(leaving);
    assert!(plan(&world.state, world.now_us).is_empty());
}

#[test]
fn migration_requires_pool_order_feature_level_and_preemptible_run() {
    let unmovable = WorkloadSpec {
        preemptible: false,
        ..gpus(1)
    };
    for (world, small) in [
        (World::with_nodes(TWO_NODES), gpus(1)),
        (
            least_attained_world(TWO_NODES, TIME_SHARING_LEVEL - 1),
            gpus(1),
        ),
        (
            least_attained_world(TWO_NODES, TIME_SHARING_LEVEL),
            unmovable,
        ),
    ] {
        let (world, ..) = fragmented(world, small);
        assert!(plan(&world.state, world.now_us).is_empty());
    }
}

#[test]
fn rejects_moving_a_run_to_a_full_node() {
    let world = least_attained_world(TWO_NODES, TIME_SHARING_LEVEL);
    let (mut world, [small, _], large) = fragmented(world, gpus(1));
    let late = world.submit(gpus(3));
    world.place_on(late, &[("node-2", &[1, 2, 3])]);
    let preemptions = vec![Preemption {
        run: small,
        attempt: 1,
        claimant: large,
        moves_to: Some(node_name("node-2")),
    }];
    let events = world.apply(Command::Preempt(commands::Preempt { preemptions }));
    let reason = format!("node-2 has no room for {small}");
    assert_eq!(events, [Event::PreemptionRefused { run: small, reason }]);
}

fn save_checkpoint(world: &mut World, run: RunId) {
    let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
    report.checkpointed_us = Some(world.now_us);
    world.send(node, report);
}

#[test]
fn run_is_preempted_to_take_turns_only_if_it_has_checkpoint_or_allows_restart() {
    for (has_checkpoint, allows_restart) in [(false, false), (true, false), (false, true)] {
        let mut world = least_attained_world(&[("node-1", "1xA100-80G")], CHECKPOINTS_LEVEL);
        let mut spec = gpus(1);
        spec.launch.allow_restart = allows_restart;
        let long = world.submit(spec);
        world.plan_and_place();
        world.now_us += HOUR_US;
        if has_checkpoint {
            save_checkpoint(&mut world, long);
        }
        world.submit(gpus(1));
        assert_eq!(
            world.plan_and_preempt() == [long],
            has_checkpoint || allows_restart
        );
    }
}

#[test]
fn run_is_moved_to_another_node_only_if_it_has_a_checkpoint() {
    let (mut world, small_runs, _) =
        fragmented(least_attained_world(TWO_NODES, CHECKPOINTS_LEVEL), gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
    save_checkpoint(&mut world, small_runs[1]);
    assert_eq!(world.plan_and_preempt(), [small_runs[1]]);
}
