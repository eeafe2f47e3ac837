//! Changes to the priority and time limit of submitted runs.

use coordinator_core::runs::EndKind;
use coordinator_fixtures::run_changes::{set_priority, set_time_limit};
use coordinator_fixtures::*;
use coordinator_scheduler::Planner;
use platform_spec::Submission::{Array, Run};
use platform_spec::{RunId, Warning, WarningSignal, WorkloadSpec};
use std::sync::Arc;

fn world() -> World {
    World::with_nodes(&[("node-1", "2xA100-80G")])
}

fn for_a_minute() -> WorkloadSpec {
    WorkloadSpec {
        time_limit_ms: Some(60_000),
        ..gpus(1)
    }
}

#[test]
fn priority_reorders_the_queue_and_reaches_the_planners_cache() {
    let mut world = world();
    world.set_policy(|policy| policy.minimum_run_ms = 0);
    let [_first, second] = [(); 2].map(|()| world.submit(gpus(2)));
    world.accept(set_priority(Run(second), 10));
    assert_eq!(world.plan_and_place(), [second]);

    let mut planner = Planner::default();
    for (priority, preemptions) in [(-10, 1), (10, 0), (-5, 1)] {
        world.accept(set_priority(Run(second), priority));
        assert_eq!(
            planner.plan(&world.state, world.now_us).preemptions.len(),
            preemptions
        );
    }
}

#[test]
fn update_has_the_checks_of_a_submission() {
    let mut world = world();
    let warning = Some(Warning {
        before_ms: 30_000,
        signal: WarningSignal::User2,
    });
    let run = Run(world.submit(WorkloadSpec {
        warning,
        ..for_a_minute()
    }));

    for (command, expected) in [
        (set_priority(run, 100), "the highest class open to you"),
        (set_priority(run, -101), "out of range"),
        (set_time_limit(run, 0), "a time limit of 0"),
        (set_time_limit(run, 30_000), "invalid warning time"),
    ] {
        let message = world.reject(command).message;
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn array_update_skips_ended_runs_and_keeps_one_spec() {
    let mut world = world();
    let array = world.submit_array("0-3%2", for_a_minute());
    let [ended, active, _queued, held] =
        [0, 1, 2, 3].map(|index| RunId(array.first_run().0 + index));
    world.plan_and_place();
    world.end(ended, 0, EndKind::Exited { code: 0 });

    world.accept(set_time_limit(Array(array), 90_000));
    assert_eq!(world.run(ended).time_limit_ms(), Some(60_000));
    assert_eq!(world.run(active).time_limit_ms(), Some(90_000));
    assert!(Arc::ptr_eq(&world.run(active).spec, &world.run(held).spec));
}

#[test]
fn higher_priority_ends_the_discount_from_then_on() {
    let mut world = world();
    world.set_policy(|policy| {
        policy
            .gpu_hour_price_micro
            .insert("A100-80G".to_owned(), 2_000_000);
        policy
            .finance
            .discounts
            .insert("priority:low".to_owned(), 50);
    });
    let run = world.submit(gpus(1));
    world.accept(set_priority(Run(run), -50));
    world.plan_and_place();

    world.now_us += 3_600_000_000;
    world.accept(set_priority(Run(run), 0));
    world.now_us += 3_600_000_000;
    world.end(run, 0, EndKind::Exited { code: 0 });

    let cents: Vec<u64> = world
        .ledger()
        .iter()
        .map(|row| row.cost_micro() / 10_000)
        .collect();
    assert_eq!(cents, [100, 200]);
}

#[test]
fn backfilled_run_is_not_extended_while_the_overtaken_run_waits() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    for tenant in ["nlp", "ads"] {
        world.tenant(tenant);
        world.quota(tenant, 2, None, None);
    }
    let earlier = world.submit_for("ads", for_a_minute());
    world.place_on(earlier, &[("node-1", &[0])]);
    world.now_us += 1_000_000;
    let large = world.submit_for("nlp", gpus(2));
    let backfilled = world.submit_for("ads", for_a_minute());
    world.place_on(backfilled, &[("node-2", &[0])]);

    let message = world
        .reject(set_time_limit(Run(backfilled), 90_000))
        .message;
    assert!(message.contains(&format!("ahead of {large}")), "{message}");
    world.accept(set_time_limit(Run(backfilled), 50_000));
    world.accept(set_time_limit(Run(earlier), 90_000));

    world.cancel(large);
    world.accept(set_time_limit(Run(backfilled), 90_000));
}
