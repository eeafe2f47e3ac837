//! Dependencies between runs.

use coordinator_admission::RejectionKind;
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase};
use coordinator_core::state::{Event, State};
use coordinator_fixtures::*;
use coordinator_scheduler::explain::{WaitKind, explain};
use coordinator_scheduler::plan;
use platform_spec::{RunId, Submission, WorkloadSpec};

fn after(dependencies: &[&str], spec: WorkloadSpec) -> WorkloadSpec {
    WorkloadSpec {
        after: dependencies
            .iter()
            .map(|text| text.parse().expect("valid dependency"))
            .collect(),
        ..spec
    }
}

fn ok(run: RunId) -> String {
    format!("{run}:ok")
}

fn any(run: RunId) -> String {
    format!("{run}:any")
}

fn place_and_end(world: &mut World, run: RunId, kind: EndKind) -> Vec<Event> {
    assert_eq!(world.plan_and_place(), vec![run]);
    world.end(run, 0, kind)
}

#[test]
fn run_waits_until_its_dependency_ends_with_required_outcome() {
    for (condition, end, outcome) in [
        ("ok", EndKind::Exited { code: 0 }, None),
        ("any", EndKind::Exited { code: 0 }, None),
        ("any", EndKind::Exited { code: 3 }, None),
        (
            "ok",
            EndKind::Exited { code: 3 },
            Some(RunOutcome::Cancelled),
        ),
    ] {
        let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
        let first = world.submit(gpus(1));
        let second = world.submit(after(&[&format!("{first}:{condition}")], gpus(1)));
        assert_eq!(world.run(second).phase, RunPhase::Held);
        place_and_end(&mut world, first, end.clone());
        assert_eq!(world.outcome(second), outcome, "{condition} after {end:?}");
        if outcome.is_none() {
            assert_eq!(world.plan_and_place(), vec![second]);
        }
    }
}

#[test]
fn failed_dependency_cancels_dependents_transitively() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(gpus(1));
    let second = world.submit(after(&[&ok(first)], gpus(1)));
    let third = world.submit(after(&[&ok(second)], gpus(1)));
    let after_any = world.submit(after(&[&any(third)], gpus(1)));
    let events = place_and_end(&mut world, first, EndKind::Exited { code: 1 });
    assert!(events.contains(&Event::RunEnded { run: third }));
    let cancelled = |world: &World, run| world.run(run).cancelled.clone().expect("cancelled");
    assert_eq!(
        cancelled(&world, second).reason,
        Some(format!(
            "{first}, whose success it was to follow, has failed"
        ))
    );
    assert_eq!(
        cancelled(&world, third).reason,
        Some(format!(
            "{second}, whose success it was to follow, has been cancelled"
        ))
    );
    assert_eq!(world.run(after_any).phase, RunPhase::Queued);
}

#[test]
fn run_keeps_waiting_while_its_dependency_is_retried() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(WorkloadSpec {
        retries: 1,
        ..gpus(1)
    });
    let second = world.submit(after(&[&ok(first)], gpus(1)));
    place_and_end(&mut world, first, EndKind::Exited { code: 1 });
    assert_eq!(world.run(second).phase, RunPhase::Held);
    // Wait out the retry backoff.
    world.now_us += 3_600_000_000;
    world.apply(Command::Tick);
    place_and_end(&mut world, first, EndKind::Exited { code: 0 });
    assert_eq!(world.run(second).phase, RunPhase::Queued);
}

#[test]
fn run_with_multiple_dependencies_keeps_submission_order() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let first = world.submit(gpus(1));
    let second = world.submit(gpus(1));
    let dependent = world.submit(after(&[&ok(first), &any(second), &ok(first)], gpus(2)));
    let later = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), vec![first, second]);
    world.end(first, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.run(dependent).phase, RunPhase::Held);
    world.end(second, 0, EndKind::Exited { code: 9 });
    assert_eq!(world.plan_and_place(), vec![dependent]);
    assert_eq!(world.run(later).phase, RunPhase::Queued);
}

#[test]
fn run_whose_dependencies_already_ended_is_queued_or_rejected_immediately() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let good = world.submit(gpus(1));
    place_and_end(&mut world, good, EndKind::Exited { code: 0 });
    let bad = world.submit(gpus(1));
    place_and_end(&mut world, bad, EndKind::Exited { code: 1 });
    let stopped = world.submit(gpus(1));
    world.cancel(stopped);
    let dependent = world.submit(after(&[&ok(good), &any(bad), &any(stopped)], gpus(1)));
    assert_eq!(world.run(dependent).phase, RunPhase::Queued);
    for (run, outcome) in [(bad, "failed"), (stopped, "been cancelled")] {
        let rejection = world.reject(submit(after(&[&ok(run)], gpus(1))));
        assert_eq!(rejection.kind, RejectionKind::Refused);
        assert_eq!(
            rejection.message,
            format!("{run} has {outcome}, so a run that depends on its success can never start")
        );
    }
}

#[test]
fn dependency_on_run_of_another_tenant_is_rejected_as_not_found() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let secret = world.submit_for("vision", gpus(1));
    let unknown = RunId(secret.0 + 1);
    let rejection = |world: &mut World, run| world.reject(submit(after(&[&any(run)], gpus(1))));
    let (foreign, missing) = (
        rejection(&mut world, secret),
        rejection(&mut world, unknown),
    );
    assert_eq!(foreign.kind, RejectionKind::NotFound);
    assert_eq!(foreign.message, format!("{secret} does not exist"));
    assert_eq!(missing.message, format!("{unknown} does not exist"));
    assert_eq!(
        (foreign.kind, foreign.allowed, foreign.hint),
        (missing.kind, missing.allowed, missing.hint)
    );
}

#[test]
fn rejects_dependency_on_self_or_future_run() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(gpus(1));
    // Try the new run's own id and the next id.
    for ahead in 1..=2 {
        let rejection = world.reject(submit(after(&[&any(RunId(first.0 + ahead))], gpus(1))));
        assert_eq!(rejection.kind, RejectionKind::NotFound);
    }
    let second = world.submit(after(&[&any(first)], gpus(1)));
    let after = &world.run(second).spec.after;
    assert!(after.iter().all(|d| d.before < Submission::Run(second)));
}

#[test]
fn limits_dependencies_to_one_hundred() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = any(world.submit(gpus(1)));
    world.submit(after(&[first.as_str(); 100], gpus(1)));
    let rejection = world.reject(submit(after(&[first.as_str(); 101], gpus(1))));
    assert_eq!(rejection.message, "too many dependencies: 101");
    assert_eq!(rejection.allowed.as_deref(), Some("at most 100"));
}

#[test]
fn cancelling_waiting_run_also_cancels_runs_that_depend_on_it() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(gpus(1));
    let second = world.submit(after(&[&ok(first)], gpus(1)));
    let third = world.submit(after(&[&ok(second), &ok(first)], gpus(1)));
    world.cancel(second);
    assert_eq!(world.outcome(second), Some(RunOutcome::Cancelled));
    assert_eq!(world.outcome(third), Some(RunOutcome::Cancelled));
    place_and_end(&mut world, first, EndKind::Exited { code: 0 });
    assert!(world.state.live().is_empty());
}

#[test]
fn cancellation_propagates_through_long_dependency_chain_in_one_log_entry() {
    let mut state = State::default();
    let world = World::with_nodes(&[("node-1", "A100-80G")]);
    let mut index = 0;
    let mut apply = |state: &mut State, command| {
        index += 1;
        state.apply(
            index,
            &Entry {
                stamp_us: index,
                actor: "user:ana".to_owned(),
                idempotency_key: None,
                command,
            },
        )
    };
    for entry in &world.entries {
        apply(&mut state, entry.command.clone());
    }
    apply(&mut state, submit(gpus(1)));
    for before in 1..=10_000 {
        apply(&mut state, submit(after(&[&ok(RunId(before))], gpus(1))));
    }
    // Held runs are not queued, so the planner sees only one run.
    assert_eq!(plan(&state, 1).placements.len(), 1);
    assert_eq!(state.queues().waiting(&pool_name("default")), 1);
    let ended = apply(
        &mut state,
        Command::Cancel(commands::Cancel {
            run: RunId(1),
            reason: None,
        }),
    );
    assert_eq!(ended.len(), 10_001);
    assert!(state.live().is_empty());
}

#[test]
fn explain_lists_pending_dependencies() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(gpus(1));
    let second = world.submit(after(&[&ok(first)], gpus(1)));
    let third = world.submit(after(&[&any(second), &ok(first)], gpus(1)));
    let waiting = explain(&world.state, world.run(third));
    assert_eq!(waiting.tier, WaitKind::Held);
    assert_eq!(
        waiting.summary,
        format!("starts once {second} has ended and {first} has succeeded")
    );
    assert_eq!(
        waiting.reasons,
        [
            format!("{second}:any (train) is also held"),
            format!("{first}:ok (train) is queued")
        ]
    );
    assert_eq!(
        waiting.hint,
        Some(format!(
            "check the dependency: platform runs explain {second}"
        ))
    );
}

#[test]
fn missed_start_deadline_cancels_waiting_run_and_unblocks_its_dependents() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let first = world.submit(gpus(1));
    assert_eq!(world.plan_and_place(), vec![first]);
    let late = |spec| WorkloadSpec {
        start_deadline_ms: Some(5_000),
        ..spec
    };
    let held = world.submit(late(after(&[&ok(first)], gpus(1))));
    let queued = world.submit(late(gpus(1)));
    let dependents = [held, queued].map(|run| world.submit(after(&[&any(run)], gpus(1))));
    world.now_us += 5_000_000;
    world.apply(Command::Tick);
    for run in [held, queued] {
        assert_eq!(world.outcome(run), Some(RunOutcome::Cancelled));
    }
    for run in dependents {
        assert_eq!(world.run(run).phase, RunPhase::Queued);
    }
}
