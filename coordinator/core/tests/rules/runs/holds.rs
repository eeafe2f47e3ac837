//! Holds, together with dependencies, arrays, retries, preemption and start deadlines.

use coordinator_core::commands::Command;
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase};
use coordinator_fixtures::run_changes::{hold, release};
use coordinator_fixtures::stored::{decode_state, encode_state};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::explain;
use platform_spec::Submission::{Array, Run};
use platform_spec::{RunId, WorkloadSpec};

const SUCCESS: EndKind = EndKind::Exited { code: 0 };

fn world() -> World {
    World::with_nodes(&[("node-1", "1xA100-80G")])
}

#[test]
fn hold_survives_restart_and_release_restores_queue_position() {
    let mut world = world();
    let [first, second, _third] = [(); 3].map(|()| world.submit(gpus(1)));
    world.accept(hold(Run(first)));
    world.state = decode_state(&encode_state(&world.state));

    assert_eq!(
        explain(&world.state, world.run(first)).summary,
        "held by ana"
    );
    assert!(
        world
            .try_place(placement(first, 1, &[("node-1", &[0])]))
            .is_err()
    );
    assert_eq!(world.plan_and_place(), [second]);

    world.accept(release(Run(first)));
    world.end(second, 0, SUCCESS);
    assert_eq!(world.plan_and_place(), [first]);
}

#[test]
fn run_needs_both_its_release_and_its_dependency() {
    let mut world = world();
    let first = world.submit(gpus(1));
    let after = vec![first.to_string().parse().unwrap()];
    let second = world.submit(WorkloadSpec { after, ..gpus(1) });
    world.accept(hold(Run(second)));
    world.accept(release(Run(second)));
    assert_eq!(world.run(second).phase, RunPhase::Held);

    world.accept(hold(Run(second)));
    world.plan_and_place();
    world.end(first, 0, SUCCESS);
    assert_eq!(world.run(second).phase, RunPhase::Held);

    world.accept(release(Run(second)));
    assert_eq!(world.plan_and_place(), [second]);
}

#[test]
fn held_element_gives_its_slot_to_the_next() {
    let mut world = world();
    let array = world.submit_array("0-2%1", gpus(1));
    let first = array.first_run();
    let second = RunId(first.0 + 1);
    world.accept(hold(Run(first)));
    assert_eq!(world.plan_and_place(), [second]);

    world.accept(hold(Array(array)));
    world.end(second, 0, SUCCESS);
    assert!(world.plan_and_place().is_empty());

    world.accept(release(Array(array)));
    assert_eq!(world.plan_and_place(), [first]);
}

#[test]
fn active_run_continues_and_its_retry_is_held() {
    let mut world = world();
    let run = world.submit(WorkloadSpec {
        retries: 1,
        ..gpus(1)
    });
    world.plan_and_place();
    world.accept(hold(Run(run)));
    assert_eq!(world.run(run).stop_reason(), None);

    world.end(run, 0, EndKind::Exited { code: 1 });
    assert_eq!(world.run(run).phase, RunPhase::Held);

    world.accept(release(Run(run)));
    assert!(
        world.state.is_held(world.run(run)),
        "the backoff still applies"
    );
    world.skip_backoff(run);
    world.place_on(run, &[("node-1", &[0])]);
}

#[test]
fn held_preemptor_gives_the_gpus_back() {
    let mut world = world();
    world.set_policy(|policy| policy.minimum_run_ms = 0);
    let victim = world.submit(gpus(1));
    world.plan_and_place();
    let preemptor = world.submit(WorkloadSpec {
        priority: 10,
        ..gpus(1)
    });
    assert_eq!(world.plan_and_preempt(), [victim]);

    world.accept(hold(Run(preemptor)));
    world.end(victim, 0, EndKind::Stopped);
    assert_eq!(world.plan_and_place(), [victim]);
}

#[test]
fn start_deadline_cancels_a_held_run() {
    let mut world = world();
    let run = world.submit(WorkloadSpec {
        start_deadline_ms: Some(1000),
        ..gpus(1)
    });
    world.accept(hold(Run(run)));

    world.now_us += 2_000_000;
    world.apply(Command::Tick);
    assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
    assert!(
        world
            .reject(release(Run(run)))
            .message
            .contains("already ended")
    );
}
