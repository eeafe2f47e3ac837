//! Tests recording and replay of scheduling decisions.

use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::runs::EndKind;
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::decisions::{
    WaitTracker, from_plan, from_rejection, replay_decision, was_applied,
};
use coordinator_scheduler::plan;
use platform_spec::{Decision, OutboxBody, RunId, Verdict};

/// Builds a pool in which a borrower holds all four GPUs while nlp waits for its quota of two.
fn contended_pool() -> (World, RunId, RunId) {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    world.quota("nlp", 2, None, None);
    let borrower = world.submit_for("guests", gpus(4));
    world.plan_and_place();
    world.now_us += 60_000_000;
    let owner = world.submit_for("nlp", gpus(2));
    (world, borrower, owner)
}

#[test]
fn records_and_replays_preemption_decision() {
    let (mut world, borrower, owner) = contended_pool();
    let before = world.state.clone();
    let now_us = world.now_us;
    let decisions = from_plan(&before, now_us, &plan(&before, now_us), "1");
    let [decision] = decisions.as_slice() else {
        panic!("{decisions:#?}");
    };
    let Verdict::Preempted {
        claimant,
        lost_gpu_us,
        ..
    } = &decision.verdict
    else {
        panic!("{decision:#?}");
    };
    assert_eq!(decision.run, Some(borrower));
    assert_eq!((*claimant, *lost_gpu_us), (owner, 4 * 60_000_000));
    assert!(!was_applied(&world.state, decision));
    world.plan_and_preempt();
    assert!(was_applied(&world.state, decision));
    assert_eq!(replay_decision(&before, None, decision), Ok(()));
}

#[test]
fn replay_detects_different_time_or_digest() {
    let (world, ..) = contended_pool();
    let now_us = world.now_us;
    let decisions = from_plan(&world.state, now_us, &plan(&world.state, now_us), "1");
    let decision = decisions[0].clone();
    let too_soon = Decision {
        now_us: now_us - 59_000_000,
        ..decision.clone()
    };
    assert_eq!(
        replay_decision(&world.state, None, &too_soon),
        Err("no decision for this run".to_owned()),
        "the victim is within its minimum run time"
    );
    let mut other = decision.clone();
    if let Verdict::Preempted { plan, .. } = &mut other.verdict {
        plan.replace_range(..1, "x");
    }
    assert!(replay_decision(&world.state, None, &other).is_err());
}

#[test]
fn placement_decision_lists_granted_devices() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let run = world.submit(gpus(2));
    let decisions = from_plan(
        &world.state,
        world.now_us,
        &plan(&world.state, world.now_us),
        "1",
    );
    let Verdict::Granted {
        attempt, members, ..
    } = &decisions[0].verdict
    else {
        panic!("{decisions:#?}");
    };
    assert_eq!((decisions[0].run, *attempt), (Some(run), 1));
    assert_eq!(
        members[0].devices,
        [device("node-1", 0), device("node-1", 1)]
    );
    assert_eq!(replay_decision(&world.state, None, &decisions[0]), Ok(()));
    assert_eq!(
        from_plan(&world.state, world.now_us, &Default::default(), "1"),
        []
    );
}

#[test]
fn records_why_a_run_waits_only_when_the_reason_changes() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    let running = world.submit(gpus(3));
    let next = world.submit(gpus(1));
    world.plan_and_place();
    let waiting = world.submit(gpus(2));
    world.submit(gpus(2));
    let mut tracker = WaitTracker::default();
    let recorded = tracker.poll(&world.state, world.now_us, "1");
    let [first] = recorded.as_slice() else {
        panic!("expected only the queue head: {recorded:#?}");
    };
    assert_eq!(first.run, Some(waiting));
    assert!(
        matches!(&first.verdict, Verdict::Waits { tier, .. } if tier == "waiting-for-capacity"),
        "{first:#?}"
    );
    assert_eq!(replay_decision(&world.state, None, first), Ok(()));
    // One more idle device changes the counts in the explanation, but not the reason for waiting.
    world.end(next, 0, EndKind::Exited { code: 0 });
    assert_eq!(tracker.poll(&world.state, world.now_us, "1"), []);
    world.quota("nlp", 4, None, Some(0));
    let recorded = tracker.poll(&world.state, world.now_us, "1");
    assert!(
        matches!(&recorded[0].verdict, Verdict::Waits { tier, .. } if tier == "over-quota"),
        "{recorded:#?}"
    );
    world.end(running, 0, EndKind::Exited { code: 0 });
    world.quota("nlp", 0, None, None);
    assert_eq!(
        tracker.poll(&world.state, world.now_us, "1"),
        [],
        "the next plan places the run"
    );
}

#[test]
fn rejected_submission_replays_only_with_its_log_entry() {
    let mut world = World::with_nodes(&[("node-1", "4xA100-80G")]);
    let before = world.state.clone();
    let rejection = world.reject(submit(gpus(9)));
    let entry = world.entries.last().cloned().expect("an entry");
    let decision = from_rejection(
        before.index(),
        world.now_us,
        "1",
        &tenant_name("default"),
        "user:ana",
        &rejection.message,
    );
    assert_eq!(replay_decision(&before, Some(&entry), &decision), Ok(()));
    assert_eq!(
        replay_decision(&before, None, &decision),
        Err("submission not found in the log".to_owned())
    );
    let fits = Entry {
        command: submit(gpus(1)),
        ..entry
    };
    assert_eq!(
        replay_decision(&before, Some(&fits), &decision),
        Err("the submission is accepted".to_owned())
    );
}

#[test]
fn recording_decisions_only_writes_to_outbox() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.submit(gpus(1));
    let decisions = from_plan(
        &world.state,
        world.now_us,
        &plan(&world.state, world.now_us),
        "1",
    );
    let audited = world.audit().len();
    let events: Vec<Event> = world.apply(Command::KeepDecisions(commands::KeepDecisions {
        decisions: decisions.clone(),
    }));
    assert_eq!(events, []);
    assert_eq!(world.audit().len(), audited);
    let stored = world
        .state
        .outbox()
        .back()
        .map(|record| record.body.clone());
    assert_eq!(
        stored,
        Some(OutboxBody::Decision(Box::new(decisions[0].clone())))
    );
}
