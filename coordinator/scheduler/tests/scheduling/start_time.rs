//! Start time estimates for queued runs.

use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use coordinator_scheduler::forecast::{Durations, estimate};
use platform_spec::runs::estimates::StartInterval;
use platform_spec::{RankPhase, RunId, WorkloadSpec};

const SECOND_US: u64 = 1_000_000;

fn estimate_start(world: &World, run: RunId) -> Option<StartInterval> {
    let durations = Durations::of(&world.state);
    estimate(world.state.live_copy(), &durations, run, world.now_us)
}

/// Completes a run that lasts `seconds`, adding it to the duration history.
fn complete_run(world: &mut World, spec: WorkloadSpec, seconds: u64) {
    let run = world.submit(spec);
    assert_eq!(world.plan_and_place(), [run]);
    world.now_us += seconds * SECOND_US;
    world.end(run, 0, EndKind::Exited { code: 0 });
}

#[test]
fn no_estimate_without_history_or_time_limits() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    world.submit(gpus(1));
    world.plan_and_place();
    let queued = world.submit(gpus(1));
    assert_eq!(estimate_start(&world, queued), None);
}

#[test]
fn time_limit_of_running_run_gives_latest_start_of_next_run() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let holder = world.submit(WorkloadSpec {
        time_limit_ms: Some(600_000),
        ..gpus(1)
    });
    world.plan_and_place();
    world.report(holder, 0, RankPhase::Running);
    let started_us = world.now_us;
    world.now_us += 100 * SECOND_US;
    let queued = world.submit(gpus(1));
    let estimate = estimate_start(&world, queued).expect("time limit should give an estimate");
    assert_eq!(
        estimate.earliest_us, world.now_us,
        "the blocking run may end immediately"
    );
    assert_eq!(estimate.latest_us, started_us + 600 * SECOND_US);
    assert!(estimate.contains(world.now_us) && !estimate.contains(started_us));
}

#[test]
fn estimates_start_from_durations_of_past_runs_of_same_user_and_model() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let bert = || WorkloadSpec {
        model: Some("bert".to_owned()),
        ..gpus(1)
    };
    for seconds in [100, 200, 300, 400, 500] {
        complete_run(&mut world, bert(), seconds);
    }
    complete_run(&mut world, gpus(1), 9_000);
    let holder = world.submit(bert());
    world.plan_and_place();
    let placed_us = world.attempt(holder).placed_us;
    world.now_us += 150 * SECOND_US;
    let first = world.submit(bert());
    let second = world.submit(bert());
    let estimate = estimate_start(&world, first).expect("five past runs should give an estimate");
    assert_eq!(
        estimate.earliest_us,
        placed_us + 200 * SECOND_US,
        "the blocking run has outlasted the shortest sample"
    );
    assert_eq!(estimate.latest_us, placed_us + 500 * SECOND_US);
    let behind = estimate_start(&world, second).expect("second run should have an estimate");
    assert_eq!(behind.earliest_us, placed_us + 300 * SECOND_US);
    assert_eq!(behind.latest_us, placed_us + 1_000 * SECOND_US);
}

#[test]
fn run_that_fits_on_free_gpus_is_estimated_to_start_now() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let queued = world.submit(gpus(1));
    let estimate = estimate_start(&world, queued).expect("free capacity should give an estimate");
    assert_eq!(
        (estimate.earliest_us, estimate.latest_us),
        (world.now_us, world.now_us)
    );
}

#[test]
fn quota_owner_starts_after_borrowers_minimum_run_time() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let guest = world.submit_for("guests", gpus(2));
    world.plan_and_place();
    world.quota("nlp", 1, None, None);
    let owner = world.submit_for("nlp", gpus(1));
    let estimate = estimate_start(&world, owner).expect("reclaim should give an estimate");
    assert_eq!(
        estimate.latest_us,
        world.attempt(guest).placed_us + 30 * SECOND_US
    );
}

#[test]
fn estimate_batches_many_completions_into_few_plans() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    for seconds in [10, 20, 30] {
        complete_run(&mut world, share(100), seconds);
    }
    for _ in 0..160 {
        world.submit(share(100));
    }
    assert_eq!(world.plan_and_place().len(), 160);
    let queued = world.submit(WorkloadSpec {
        nodes: 2,
        ..gpus(8)
    });
    let estimate =
        estimate_start(&world, queued).expect("every blocking run has a duration history");
    assert_eq!(estimate.latest_us, world.now_us + 30 * SECOND_US);
}
