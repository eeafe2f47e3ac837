//! Preemption rules, which `apply` enforces independently of the planner.

use coordinator_core::commands::{self, Command};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase, StopReason};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{RunId, WorkloadSpec};

const HOUR_US: u64 = 3_600_000_000;

fn preempt(world: &World, run: RunId, preemptor: RunId) -> Command {
    Command::Preempt(commands::Preempt {
        preemptions: vec![Preemption {
            run,
            attempt: world.run(run).attempts.len() as u32,
            claimant: preemptor,
            moves_to: None,
        }],
    })
}

fn rejection_reason(world: &mut World, run: RunId, preemptor: RunId) -> String {
    let command = preempt(world, run, preemptor);
    match world.apply(command).as_slice() {
        [Event::PreemptionRefused { reason, .. }] => reason.clone(),
        events => panic!("{events:#?}"),
    }
}

/// Creates a world in which `guests` borrows both GPUs while `nlp` waits for its one guaranteed GPU.
fn borrowed() -> (World, [RunId; 2], RunId) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 1, None, None);
    let borrowers = [
        world.submit_for("guests", gpus(1)),
        world.submit_for("guests", gpus(1)),
    ];
    world.plan_and_place();
    let owner = world.submit_for("nlp", gpus(1));
    world.now_us += HOUR_US;
    (world, borrowers, owner)
}

#[test]
fn borrowed_gpus_are_recorded_and_reclaimed() {
    let (mut world, [first, _], owner) = borrowed();
    assert_eq!(world.attempt(first).borrowed_milli, 1_000);
    let command = preempt(&world, first, owner);
    assert_eq!(world.accept(command), [Event::RunStopping { run: first }]);
    assert_eq!(
        world.attempt(first).stopping,
        Some(StopReason::Reclaimed { claimant: owner })
    );
    assert_eq!(
        world.audit().last().map(|entry| entry.detail.clone()),
        Some(format!("{first}/1 for {owner}; "))
    );
}

#[test]
fn preempted_run_keeps_queue_position() {
    for kind in [
        EndKind::Stopped,
        EndKind::Exited { code: 143 },
        EndKind::Signaled { signal: 9 },
    ] {
        let (mut world, [first, _], owner) = borrowed();
        let later = world.submit_for("guests", gpus(1));
        let command = preempt(&world, first, owner);
        world.accept(command);
        world.end(first, 0, kind.clone());
        assert_eq!(world.run(first).phase, RunPhase::Queued, "{kind:?}");
        assert_eq!((world.run(first).failures, world.run(first).losses), (0, 0));
        assert_eq!(world.state.queues().ahead(world.run(later)), Some(1));
        assert_eq!(world.plan_and_place(), [owner]);
    }
}

#[test]
fn preempted_run_that_finishes_within_grace_period_succeeds() {
    let (mut world, [first, _], owner) = borrowed();
    let command = preempt(&world, first, owner);
    world.accept(command);
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.outcome(first), Some(RunOutcome::Succeeded));
}

#[test]
fn reclaiming_gpus_does_not_push_borrower_below_its_own_quota() {
    let (mut world, [first, second], owner) = borrowed();
    world.quota("guests", 1, None, None);
    let command = preempt(&world, first, owner);
    world.accept(command);
    assert_eq!(
        rejection_reason(&mut world, second, owner),
        format!("{owner} may not preempt {second}"),
        "GPUs of stopping runs should count as released"
    );
}

#[test]
fn run_is_not_preempted_before_minimum_run_time() {
    let (mut world, [first, _], owner) = borrowed();
    let minimum_us = world.state.policy().minimum_run_ms * 1000;
    world.now_us -= HOUR_US;
    assert_eq!(
        rejection_reason(&mut world, first, owner),
        format!("{first} has not reached the minimum run time of 30 s")
    );
    world.now_us += minimum_us;
    let command = preempt(&world, first, owner);
    world.accept(command);
}

#[test]
fn preemption_within_tenant_requires_higher_priority() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let spec = |priority| WorkloadSpec {
        priority,
        ..gpus(1)
    };
    let holder = world.submit(spec(0));
    world.plan_and_place();
    world.now_us += HOUR_US;
    let (equal, higher) = (world.submit(spec(0)), world.submit(spec(1)));
    assert_eq!(
        rejection_reason(&mut world, holder, equal),
        format!("{equal} may not preempt {holder}")
    );
    let command = preempt(&world, holder, higher);
    world.accept(command);
    assert_eq!(
        world.attempt(holder).stopping,
        Some(StopReason::Preempted { claimant: higher })
    );
}

#[test]
fn rejects_stale_and_invalid_preemptions_individually() {
    let (mut world, [first, second], owner) = borrowed();
    let non_preemptible = WorkloadSpec {
        preemptible: false,
        ..gpus(0)
    };
    let safe = world.submit_for("guests", non_preemptible);
    world.plan_and_place();
    world.now_us += HOUR_US;
    let unknown = RunId(99);
    let table = [
        (unknown, owner, "run-99 does not exist"),
        (first, unknown, "run-99 does not exist"),
        (first, second, "run-2 is not queued"),
        (owner, owner, "attempt 0 of run-3 is not active"),
        (safe, owner, "run-3 may not preempt run-4"),
    ];
    for (run, preemptor, expected) in table {
        let attempt = world
            .state
            .runs()
            .get(&run)
            .map_or(1, |run| run.attempts.len() as u32);
        let preemption = Preemption {
            run,
            attempt,
            claimant: preemptor,
            moves_to: None,
        };
        let events = world.apply(Command::Preempt(commands::Preempt {
            preemptions: vec![preemption],
        }));
        let [Event::PreemptionRefused { reason, .. }] = events.as_slice() else {
            panic!("{events:#?}");
        };
        assert_eq!(reason, expected);
    }
    let stale = Preemption {
        run: first,
        attempt: 2,
        claimant: owner,
        moves_to: None,
    };
    let good = Preemption {
        run: second,
        attempt: 1,
        claimant: owner,
        moves_to: None,
    };
    let events = world.apply(Command::Preempt(commands::Preempt {
        preemptions: vec![stale, good],
    }));
    assert!(
        matches!(
            events.as_slice(),
            [Event::PreemptionRefused { .. }, Event::RunStopping { .. }]
        ),
        "{events:#?}"
    );
}

#[test]
fn non_preemptible_run_cannot_borrow() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 1, None, None);
    let spec = WorkloadSpec {
        preemptible: false,
        ..gpus(1)
    };
    let first = world.submit_for("nlp", spec.clone());
    world.place_on(first, &[("node-1", &[0])]);
    let second = world.submit_for("nlp", spec);
    assert_eq!(
        world.try_place(placement(second, 1, &[("node-1", &[1])])),
        Err("the run would borrow GPUs, but is not preemptible".to_owned())
    );
    let rejection = world.reject(submit(WorkloadSpec {
        tenant: Some(tenant_name("nlp")),
        preemptible: false,
        ..gpus(2)
    }));
    assert_eq!(
        rejection.message,
        "2 GPUs are asked for, tenant nlp has a quota of 1 in pool default, and a run that may not be preempted borrows nothing"
    );
}

#[test]
fn rejects_placement_that_borrows_more_than_quota_owner_lends() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.quota("nlp", 1, None, Some(0));
    let (first, second) = (
        world.submit_for("guests", gpus(1)),
        world.submit_for("guests", gpus(1)),
    );
    world.place_on(first, &[("node-1", &[0])]);
    assert_eq!(
        world.try_place(placement(second, 1, &[("node-1", &[1])])),
        Err("1 GPUs of the 1 idle ones are reserved by their owners".to_owned())
    );
}
