//! Outcomes of attempts and runs. User failures consume retries; infrastructure failures do not.

use coordinator_admission::RejectionKind;
use coordinator_core::commands::{self, Command};
use coordinator_core::placement::RecordingRight;
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase, StopReason};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{Epoch, RankPhase, RunId, WorkloadSpec};

fn world() -> World {
    World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")])
}

fn active(world: &mut World, spec: WorkloadSpec) -> RunId {
    let run = world.submit(spec);
    assert_eq!(world.plan_and_place(), [run]);
    run
}

#[test]
fn run_outcome_depends_on_how_its_process_ended() {
    use EndKind::*;
    let table = [
        (Exited { code: 0 }, Some(RunOutcome::Succeeded), 0, 0),
        (Exited { code: 3 }, Some(RunOutcome::Failed), 1, 0),
        (Signaled { signal: 9 }, Some(RunOutcome::Failed), 1, 0),
        (OutOfMemory, Some(RunOutcome::Failed), 1, 0),
        (TimeLimit, Some(RunOutcome::Failed), 1, 0),
        (
            LaunchFailed { node_fault: false },
            Some(RunOutcome::Failed),
            1,
            0,
        ),
        (LaunchFailed { node_fault: true }, None, 0, 1),
        (Lost, None, 0, 1),
        (Fenced, None, 0, 1),
        // A stop that the user did not request counts as an infrastructure failure.
        (Stopped, None, 0, 1),
    ];
    for (kind, outcome, failures, losses) in table {
        let mut world = world();
        let run = active(&mut world, gpus(1));
        world.end(run, 0, kind.clone());
        assert_eq!(world.outcome(run), outcome, "{kind:?}");
        assert_eq!(
            (world.run(run).failures, world.run(run).losses),
            (failures, losses),
            "{kind:?}"
        );
        let recorded = world.attempt(run).end.clone().expect("attempt has ended");
        assert_eq!(recorded.kind, kind);
    }
}

#[test]
fn infrastructure_failures_do_not_count_toward_retry_limit() {
    let mut world = world();
    let run = active(
        &mut world,
        WorkloadSpec {
            retries: 2,
            ..gpus(1)
        },
    );
    for kind in [
        EndKind::Exited { code: 1 },
        EndKind::Lost,
        EndKind::Fenced,
        EndKind::OutOfMemory,
        EndKind::LaunchFailed { node_fault: true },
    ] {
        let events = world.end(run, 0, kind);
        assert!(events.contains(&Event::RunQueued {
            run,
            again: true,
            warnings: vec![]
        }));
        world.skip_backoff(run);
        assert_eq!(world.plan_and_place(), [run]);
    }
    assert_eq!((world.run(run).failures, world.run(run).losses), (2, 3));
    world.end(run, 0, EndKind::Exited { code: 1 });
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert_eq!(world.run(run).attempts.len(), 6);
}

#[test]
fn run_fails_after_too_many_lost_attempts() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    for _ in 0..10 {
        world.end(run, 0, EndKind::Lost);
        assert_eq!(world.plan_and_place(), [run]);
    }
    world.end(run, 0, EndKind::Lost);
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert_eq!((world.run(run).failures, world.run(run).losses), (0, 11));
}

#[test]
fn failure_on_one_node_stops_multi_node_run_on_other_nodes() {
    let mut world = world();
    let run = active(&mut world, gang(2));
    let events = world.end(run, 1, EndKind::Exited { code: 1 });
    assert!(events.contains(&Event::RunStopping { run }));
    assert_eq!(world.attempt(run).stopping, Some(StopReason::MemberFailed));
    assert_eq!(
        world.run(run).phase,
        RunPhase::Active,
        "the other rank is still live"
    );
    world.end(run, 0, EndKind::Stopped);
    assert_eq!(world.outcome(run), Some(RunOutcome::Failed));
    assert_eq!(
        world.attempt(run).end,
        Some(end(EndKind::Exited { code: 1 }))
    );
    assert_eq!(world.run(run).failures, 1);
}

#[test]
fn multi_node_run_succeeds_only_after_succeeding_on_every_node() {
    let mut world = world();
    let run = active(&mut world, gang(2));
    assert!(
        !world
            .end(run, 0, EndKind::Exited { code: 0 })
            .contains(&Event::RunStopping { run })
    );
    world.end(run, 1, EndKind::Exited { code: 0 });
    assert_eq!(world.outcome(run), Some(RunOutcome::Succeeded));
}

#[test]
fn crash_caused_by_losing_another_node_of_the_run_counts_as_infrastructure_failure() {
    // A rank's crash is often reported before its peer's node is declared lost, because leases take time to expire.
    for crash_first in [true, false] {
        let mut world = world();
        let run = active(&mut world, gang(2));
        let lost = world.attempt(run).members[0].node.clone();
        if crash_first {
            world.end(run, 1, EndKind::Exited { code: 1 });
            world.accept(Command::LoseNode(commands::LoseNode {
                node: lost,
                silent_since_us: None,
            }));
        } else {
            world.accept(Command::LoseNode(commands::LoseNode {
                node: lost,
                silent_since_us: None,
            }));
            world.end(run, 1, EndKind::Exited { code: 1 });
        }
        assert_eq!(world.run(run).phase, RunPhase::Queued, "{crash_first}");
        assert_eq!(
            (world.run(run).failures, world.run(run).losses),
            (0, 1),
            "{crash_first}"
        );
    }
}

#[test]
fn cancels_queued_run_immediately() {
    let mut world = world();
    let run = world.submit(gpus(1));
    assert_eq!(world.cancel(run), [Event::RunEnded { run }]);
    assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
    let cancelled = world.run(run).cancelled.clone().expect("run is cancelled");
    assert_eq!(cancelled.by, "user:ana");
    assert_eq!(world.plan_and_place(), []);
    assert_eq!(world.ledger(), []);
}

#[test]
fn multi_node_run_counts_as_cancelled_only_after_stopping_on_every_node() {
    let mut world = world();
    let run = active(&mut world, gang(2));
    assert_eq!(world.cancel(run), [Event::RunStopping { run }]);
    world.cancel(run);
    world.end(run, 0, EndKind::Stopped);
    assert_eq!(world.outcome(run), None);
    world.end(run, 1, EndKind::Stopped);
    assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
    assert_eq!((world.run(run).failures, world.run(run).losses), (0, 0));
}

#[test]
fn cancelled_run_succeeds_on_exit_zero_but_stays_cancelled_if_lost() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    world.cancel(run);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.outcome(run), Some(RunOutcome::Succeeded));
    let run = active(&mut world, gpus(1));
    world.cancel(run);
    world.end(run, 0, EndKind::Lost);
    assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
}

#[test]
fn cannot_cancel_ended_or_unknown_run() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    world.end(run, 0, EndKind::Exited { code: 0 });
    let rejection = world.reject(Command::Cancel(commands::Cancel { run, reason: None }));
    assert_eq!(rejection.kind, RejectionKind::Conflict);
    assert_eq!(rejection.message, "run-1 has already ended");
    let rejection = world.reject(Command::Cancel(commands::Cancel {
        run: RunId(9),
        reason: None,
    }));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    assert_eq!(rejection.message, "run-9 does not exist");
}

#[test]
fn draining_node_evicts_run_at_deadline_and_run_keeps_its_queue_position() {
    let mut world = world();
    let first = active(
        &mut world,
        WorkloadSpec {
            retries: 0,
            ..gang(2)
        },
    );
    let later = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
    let node = node_name("node-1");
    world.accept(Command::Drain(commands::Drain {
        node: node.clone(),
        reason: "a new driver".to_owned(),
        grace_ms: 1_000,
    }));
    assert_eq!(
        world.accept(Command::Evict(commands::Evict { node: node.clone() })),
        [],
        "should not evict before the deadline"
    );
    world.now_us += 1_000_000;
    assert_eq!(
        world.accept(Command::Evict(commands::Evict { node: node.clone() })),
        [Event::RunStopping { run: first }]
    );
    assert_eq!(
        world.accept(Command::Evict(commands::Evict { node: node.clone() })),
        [],
        "a repeated eviction should be a no-op"
    );
    assert_eq!(world.attempt(first).stopping, Some(StopReason::Evicted));
    world.end(first, 0, EndKind::Stopped);
    // The other rank crashes on its broken connection before it is stopped.
    world.end(first, 1, EndKind::Exited { code: 1 });
    assert_eq!((world.run(first).failures, world.run(first).losses), (0, 0));
    assert_eq!(
        world.state.queues().ahead(world.run(first)),
        Some(0),
        "the evicted run should keep its queue position"
    );
    assert_eq!(world.state.queues().ahead(world.run(later)), Some(1));
    world.accept(Command::Uncordon(commands::Uncordon { node }));
    assert_eq!(world.plan_and_place()[0], first);
    assert_eq!(world.attempt(first).number, 2);
}

#[test]
fn draining_without_grace_period_stops_run_at_once_but_run_can_still_succeed() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    let node = world.attempt(run).members[0].node.clone();
    let events = world.accept(Command::Drain(commands::Drain {
        node,
        reason: "now".to_owned(),
        grace_ms: 0,
    }));
    assert!(events.contains(&Event::RunStopping { run }));
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.outcome(run), Some(RunOutcome::Succeeded));
}

#[test]
fn cancellation_takes_precedence_over_eviction() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    let node = world.attempt(run).members[0].node.clone();
    world.accept(Command::Drain(commands::Drain {
        node,
        reason: "now".to_owned(),
        grace_ms: 0,
    }));
    world.cancel(run);
    world.end(run, 0, EndKind::Stopped);
    assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
}

#[test]
fn earlier_attempt_can_still_record_data_after_run_is_retried() {
    let mut world = world();
    let mut spec = gpus(1);
    spec.retries = 1;
    let run = active(&mut world, spec);
    let (_, first) = world.build_report(run, 0, RankPhase::Running);
    world.end(run, 0, EndKind::Exited { code: 3 });
    world.skip_backoff(run);
    world.plan_and_place();
    assert!(!world.state.is_current(first.key, first.epoch));
    let right = world.state.recording_right(first.key, first.epoch);
    let all = RecordingRight {
        until_us: None,
        is_superseded: true,
    };
    assert_eq!(right, Some(all));
    let other = Epoch(first.epoch.0 + 1);
    assert_eq!(world.state.recording_right(first.key, other), None);
}

#[test]
fn lost_attempt_can_record_only_data_from_before_it_was_lost() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    let (node, first) = world.build_report(run, 0, RankPhase::Running);
    let right = |world: &World| world.state.recording_right(first.key, first.epoch).unwrap();
    assert_eq!(right(&world).until_us, None);
    world.now_us += 7_000_000;
    world.accept(Command::LoseNode(commands::LoseNode {
        node,
        silent_since_us: None,
    }));
    let lost_us = world.now_us;
    assert_eq!(right(&world).until_us, Some(lost_us));
    assert!(!right(&world).is_superseded);
    world.now_us += 1_000_000;
    world.plan_and_place();
    let after = RecordingRight {
        until_us: Some(lost_us),
        is_superseded: true,
    };
    assert_eq!(right(&world), after);
}

#[test]
fn requeued_run_gets_new_epoch_and_old_epoch_is_rejected() {
    let mut world = world();
    let run = active(&mut world, gpus(1));
    let (node, older) = world.build_report(run, 0, RankPhase::Running);
    world.end(run, 0, EndKind::Lost);
    assert!(!world.state.runs()[&run].is_ended());
    world.plan_and_place();
    assert!(world.attempt(run).epoch > older.epoch);
    assert!(!world.state.is_current(older.key, older.epoch));
    assert!(matches!(
        world.send(node, older).as_slice(),
        [Event::StaleReport { .. }]
    ));
}
