//! Pools that take those first that have had the least: levels decide between tenants that borrow, and small runs move.

use coordinator_core::commands::{self, Command};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, StopReason};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::plan;
use platform_spec::{
    CHECKPOINTS_LEVEL, MemberPhase, PoolOrder, RunId, TIME_SHARING_LEVEL, WorkloadSpec,
};

const MINUTE_US: u64 = 60_000_000;
/// Longer than one GPU runs in the first level, and shorter than it does in the first two.
const HOUR_US: u64 = 60 * MINUTE_US;

fn sharing_time(nodes: &[(&str, &str)], level: u32) -> World {
    let mut world = World::with_nodes(nodes);
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
    world.order(PoolOrder::LeastAttained, None);
    world
}

fn reason(world: &World, run: RunId) -> Option<StopReason> {
    world.run(run).stop_reason().cloned()
}

/// Three GPUs: one is the quota of `nlp`, which uses it; `ads` and `vision` borrow one each.
fn lent_evenly(level: u32) -> (World, RunId) {
    let mut world = sharing_time(&[("node-1", "3xA100-80G")], level);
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
fn an_earlier_level_takes_what_another_tenant_borrows_and_never_its_quota() {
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
        "ads lacks its part, and has had more"
    );
}

#[test]
fn levels_count_within_a_tenant_alone_until_every_coordinator_knows_better() {
    let (mut world, _) = lent_evenly(TIME_SHARING_LEVEL - 1);
    world.submit_for("vision", gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
}

#[test]
fn the_latest_level_gives_way_first_although_it_has_more_to_lose() {
    let mut world = sharing_time(&[("node-1", "2xA100-80G")], TIME_SHARING_LEVEL);
    let oldest = world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += 4 * HOUR_US;
    world.submit(gpus(1));
    world.plan_and_place();
    world.now_us += HOUR_US;
    world.submit(gpus(1));
    assert_eq!(world.plan_and_preempt(), [oldest]);
}

/// One GPU, on which a run that is past the first level has just been given a turn for a day of waiting, and a new run.
fn given_a_turn(level: u32) -> (World, RunId) {
    let mut world = sharing_time(&[("node-1", "1xA100-80G")], level);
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
        "it goes before the first level"
    );
    (world, long)
}

#[test]
fn a_day_of_waiting_earns_a_turn_of_an_hour() {
    let (mut world, long) = given_a_turn(TIME_SHARING_LEVEL);
    let turn_ends_us = world.now_us + HOUR_US;
    world.now_us += MINUTE_US;
    let meanwhile = plan(&world.state, world.now_us);
    assert!(meanwhile.is_empty());
    assert_eq!(meanwhile.again_at_us, Some(turn_ends_us));
    world.now_us = turn_ends_us;
    assert_eq!(world.plan_and_preempt(), [long]);
}

#[test]
fn a_turn_has_no_end_until_every_coordinator_knows_turns() {
    let (mut world, long) = given_a_turn(TIME_SHARING_LEVEL - 1);
    world.now_us += 2 * HOUR_US;
    assert_eq!(world.plan_and_preempt(), []);
    let level = TIME_SHARING_LEVEL;
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
    assert_eq!(world.plan_and_preempt(), [long]);
}

#[test]
fn a_claimant_that_needs_idle_devices_too_leaves_another_the_node_of_its_victim() {
    let nodes = ["node-1", "node-2", "node-3", "node-4"].map(|name| (name, "4xA100-80G"));
    let mut world = sharing_time(&nodes, TIME_SHARING_LEVEL);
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
    let preemptions = [(first, gang), (second, whole)].map(|(run, claimant)| Preemption {
        run,
        attempt: 1,
        claimant,
        moves_to: None,
    });
    world.accept(Command::Preempt(commands::Preempt {
        preemptions: preemptions.into(),
    }));
    world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
}

/// Two nodes of four GPUs, each with one run of a GPU, and a run that waits for a whole node.
fn scattered(mut world: World, small: WorkloadSpec) -> (World, [RunId; 2], RunId) {
    let smalls = ["node-1", "node-2"].map(|node| {
        let run = world.submit(small.clone());
        world.place_on(run, &[(node, &[0])]);
        run
    });
    world.now_us += MINUTE_US;
    let large = world.submit(gpus(4));
    (world, smalls, large)
}

const TWO_NODES: &[(&str, &str)] = &[("node-1", "4xA100-80G"), ("node-2", "4xA100-80G")];

#[test]
fn a_small_run_moves_so_that_a_large_one_fits_and_both_run() {
    let world = sharing_time(TWO_NODES, TIME_SHARING_LEVEL);
    let (mut world, smalls, large) = scattered(world, gpus(1));
    let [moved] = world.plan_and_preempt()[..] else {
        panic!("one of {smalls:?} moves");
    };
    assert_eq!(
        reason(&world, moved),
        Some(StopReason::Moved { claimant: large })
    );
    assert_eq!(world.plan_and_preempt(), [], "no other moves meanwhile");
    world.end(moved, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [large, moved]);
}

/// [`scattered`] with small runs within the quota of `ads`, and a large run that would borrow.
fn scattered_within_quota() -> (World, RunId) {
    let mut world = sharing_time(TWO_NODES, TIME_SHARING_LEVEL);
    world.quota("ads", 2, None, None);
    world.quota("nlp", 4, None, None);
    let small = WorkloadSpec {
        tenant: Some(tenant_name("ads")),
        ..gpus(1)
    };
    let (world, _, borrower) = scattered(world, small);
    (world, borrower)
}

fn claimants(world: &World) -> Vec<RunId> {
    let preemptions = plan(&world.state, world.now_us).preemptions;
    preemptions.iter().map(|one| one.claimant).collect()
}

#[test]
fn a_borrowers_reservation_does_not_block_a_move_for_a_run_within_quota() {
    let (mut world, borrower) = scattered_within_quota();
    world.now_us += 5 * MINUTE_US;
    assert_eq!(claimants(&world), [borrower]);
    let owner = world.submit_for("nlp", gpus(4));
    assert_eq!(
        plan(&world.state, world.now_us).reservations[0].run,
        borrower
    );
    assert_eq!(claimants(&world), [owner]);
    let moved = world.plan_and_preempt()[0];
    world.end(moved, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [owner, moved]);
}

#[test]
fn a_move_for_a_run_within_quota_comes_before_a_borrowers_time_slice() {
    let (mut world, other) = scattered_within_quota();
    world.cancel(other);
    world.now_us += HOUR_US;
    let borrower = world.submit_for("ads", gpus(4));
    let alone = &plan(&world.state, world.now_us).preemptions[0];
    assert_eq!((alone.claimant, &alone.moves_to), (borrower, &None));
    let owner = world.submit_for("nlp", gpus(4));
    assert_eq!(claimants(&world), [owner]);
}

#[test]
fn a_move_that_waits_for_the_minimum_time_is_planned_again_then() {
    let mut world = sharing_time(TWO_NODES, TIME_SHARING_LEVEL);
    let smalls = ["node-1", "node-2"].map(|node| {
        let run = world.submit(gpus(1));
        world.place_on(run, &[(node, &[0])]);
        run
    });
    world.submit(gpus(4));
    let may_move_us = world.state.exempt_until_us(world.run(smalls[0]));
    assert_eq!(
        plan(&world.state, world.now_us).again_at_us,
        Some(may_move_us)
    );
}

#[test]
fn nothing_moves_while_a_cancelled_run_is_about_to_make_room() {
    let nodes = [TWO_NODES, &[("node-3", "4xA100-80G")]].concat();
    let mut world = sharing_time(&nodes, TIME_SHARING_LEVEL);
    let leaving = world.submit(gpus(4));
    world.place_on(leaving, &[("node-3", &[0, 1, 2, 3])]);
    let (mut world, ..) = scattered(world, gpus(1));
    assert!(!plan(&world.state, world.now_us).is_empty());
    world.cancel(leaving);
    assert!(plan(&world.state, world.now_us).is_empty());
}

#[test]
fn nothing_moves_in_other_pools_by_older_rules_or_against_its_will() {
    let unmovable = WorkloadSpec {
        preemptible: false,
        ..gpus(1)
    };
    for (world, small) in [
        (World::with_nodes(TWO_NODES), gpus(1)),
        (sharing_time(TWO_NODES, TIME_SHARING_LEVEL - 1), gpus(1)),
        (sharing_time(TWO_NODES, TIME_SHARING_LEVEL), unmovable),
    ] {
        let (world, ..) = scattered(world, small);
        assert!(plan(&world.state, world.now_us).is_empty());
    }
}

#[test]
fn a_move_to_a_node_that_has_no_room_any_more_is_refused() {
    let world = sharing_time(TWO_NODES, TIME_SHARING_LEVEL);
    let (mut world, [small, _], large) = scattered(world, gpus(1));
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
    let (node, mut report) = world.report_of(run, 0, MemberPhase::Running);
    report.checkpointed_us = Some(world.now_us);
    world.send(node, report);
}

#[test]
fn a_run_is_time_sliced_only_with_a_checkpoint_or_if_it_allows_a_restart() {
    for (saves, allows) in [(false, false), (true, false), (false, true)] {
        let mut world = sharing_time(&[("node-1", "1xA100-80G")], CHECKPOINTS_LEVEL);
        let mut spec = gpus(1);
        spec.launch.allow_restart = allows;
        let long = world.submit(spec);
        world.plan_and_place();
        world.now_us += HOUR_US;
        if saves {
            save_checkpoint(&mut world, long);
        }
        world.submit(gpus(1));
        assert_eq!(world.plan_and_preempt() == [long], saves || allows);
    }
}

#[test]
fn only_a_run_with_a_checkpoint_is_moved() {
    let (mut world, smalls, _) = scattered(sharing_time(TWO_NODES, CHECKPOINTS_LEVEL), gpus(1));
    assert_eq!(world.plan_and_preempt(), []);
    save_checkpoint(&mut world, smalls[1]);
    assert_eq!(world.plan_and_preempt(), [smalls[1]]);
}
