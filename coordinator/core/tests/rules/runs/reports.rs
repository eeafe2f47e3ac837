//! Tests agents' status reports, and that reports from outdated attempts are ignored.

use coordinator_admission::RejectionKind;
use coordinator_core::commands::{self, Command, RankReport};
use coordinator_core::nodes::NodeCondition;
use coordinator_core::runs::{Attempt, EndKind, RunPhase};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{Epoch, RankPhase, RunId};

fn running() -> (World, RunId) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.report(run, 0, RankPhase::Running);
    (world, run)
}

#[test]
fn checkpoint_time_never_moves_backward_or_into_the_future() {
    let (mut world, run) = running();
    let placed_us = world.attempt(run).placed_us;
    let minute_us = 60_000_000;
    world.now_us += 10 * minute_us;
    // Columns: reported time, stored time, start of unsaved work.
    let table = [
        (None, None, placed_us),
        (Some(0), Some(0), placed_us),
        (Some(5 * minute_us), Some(5 * minute_us), 5 * minute_us),
        (Some(4 * minute_us), Some(5 * minute_us), 5 * minute_us),
        (None, Some(5 * minute_us), 5 * minute_us),
        (Some(u64::MAX), Some(world.now_us), world.now_us),
    ];
    for (reported, stored, unsaved_since_us) in table {
        let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
        report.checkpointed_us = reported;
        let before = world.attempt(run).checkpointed_us;
        let events = world.send(node, report);
        assert_eq!(world.attempt(run).checkpointed_us, stored, "{reported:?}");
        assert_eq!(events.is_empty(), before == stored, "{reported:?}");
        assert_eq!(world.run(run).unsaved_since_us(), Some(unsaved_since_us));
    }
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.run(run).unsaved_since_us(), None);
}

#[test]
fn decodes_legacy_data_without_checkpoint_field() {
    let (world, run) = running();
    let (_, report) = world.build_report(run, 0, RankPhase::Running);
    let attempt = rmp_serde::to_vec_named(world.attempt(run)).expect("encode attempt");
    let report = rmp_serde::to_vec_named(&report).expect("encode report");
    for older in [&attempt, &report] {
        let is_named = older.windows(12).any(|part| part == b"checkpointed");
        assert!(!is_named, "the legacy encoding has no checkpoint field");
    }
    let attempt: Attempt = rmp_serde::from_slice(&attempt).expect("decode attempt");
    let report: RankReport = rmp_serde::from_slice(&report).expect("decode report");
    assert_eq!(
        (attempt.checkpointed_us, report.checkpointed_us),
        (None, None)
    );
}

#[test]
fn stale_report_leaves_state_unchanged() {
    let (mut world, run) = running();
    let (node, current) = world.build_report(run, 0, RankPhase::Ended);
    let mut older = current.clone();
    older.epoch = Epoch(0);
    let mut newer = current.clone();
    newer.epoch = Epoch(77);
    let mut other_attempt = current.clone();
    other_attempt.key.attempt = 2;
    let mut other_rank = current.clone();
    other_rank.key.member = 5;
    let mut other_run = current.clone();
    other_run.key.run = RunId(99);
    let reports = [
        (node.clone(), older),
        (node.clone(), newer),
        (node.clone(), other_attempt),
        (node.clone(), other_rank),
        (node, other_run),
        (node_name("node-2"), current),
    ];
    for (node, report) in reports {
        let before = (
            world.state.runs().clone(),
            world.state.nodes().clone(),
            world.state.outbox().len(),
        );
        let events = world.send(node, report.clone());
        assert!(
            matches!(events.as_slice(), [Event::StaleReport { .. }]),
            "{report:?}"
        );
        let after = (
            world.state.runs().clone(),
            world.state.nodes().clone(),
            world.state.outbox().len(),
        );
        assert_eq!(before, after, "{report:?}");
    }
}

#[test]
fn duplicate_end_report_is_noop() {
    let (mut world, run) = running();
    let (node, mut report) = world.build_report(run, 0, RankPhase::Ended);
    report.end = Some(end(EndKind::Exited { code: 0 }));
    let first = world.send(node.clone(), report.clone());
    assert!(first.contains(&Event::RunEnded { run }));
    let before = (world.state.runs().clone(), world.state.outbox().len());
    world.now_us += 5;
    assert_eq!(world.send(node, report), []);
    assert_eq!(
        before,
        (world.state.runs().clone(), world.state.outbox().len())
    );
}

#[test]
fn report_arriving_late_does_not_move_run_back_to_earlier_phase() {
    let (mut world, run) = running();
    let (node, mut late) = world.build_report(run, 0, RankPhase::Preparing);
    late.detail = Some("installing".to_owned());
    assert_eq!(world.send(node, late), []);
    let rank = &world.attempt(run).members[0];
    assert_eq!(
        (rank.phase, rank.detail.as_deref()),
        (RankPhase::Running, None)
    );
}

#[test]
fn reported_method_of_enforcing_limits_is_stored_and_audited_once() {
    let (mut world, run) = running();
    let audited = world.audit().len();
    let (node, mut report) = world.build_report(run, 0, RankPhase::Running);
    report.enforcement = Some("cgroup".to_owned());
    assert_eq!(world.send(node.clone(), report.clone()).len(), 1);
    assert_eq!(
        world.attempt(run).members[0].enforcement.as_deref(),
        Some("cgroup")
    );
    assert_eq!(world.audit().len(), audited + 1);
    assert_eq!(world.send(node, report), [], "duplicate report");
    assert_eq!(world.audit().len(), audited + 1);
}

#[test]
fn multi_node_run_counts_as_started_once_running_on_every_node() {
    let (mut world, _) = running();
    let run = world.submit(gang(2));
    world.place_on(run, &[("node-1", &[1]), ("node-2", &[0])]);
    world.now_us += 10;
    world.report(run, 0, RankPhase::Running);
    assert_eq!(world.attempt(run).started_us, None);
    world.report(run, 1, RankPhase::Preparing);
    assert_eq!(world.attempt(run).started_us, None);
    world.now_us += 10;
    world.report(run, 1, RankPhase::Running);
    assert_eq!(world.attempt(run).started_us, Some(world.now_us));
}

#[test]
fn multi_node_run_counts_as_started_even_if_it_already_exited_on_one_node() {
    let (mut world, _) = running();
    let run = world.submit(gang(2));
    world.place_on(run, &[("node-1", &[1]), ("node-2", &[0])]);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.attempt(run).started_us, None, "rank 1 not started");
    world.now_us += 10;
    world.report(run, 1, RankPhase::Running);
    assert_eq!(world.attempt(run).started_us, Some(world.now_us));
}

#[test]
fn multi_node_run_does_not_count_as_started_if_launch_fails_on_one_node() {
    let (mut world, _) = running();
    let run = world.submit(gang(2));
    world.place_on(run, &[("node-1", &[1]), ("node-2", &[0])]);
    world.end(run, 0, EndKind::LaunchFailed { node_fault: false });
    world.report(run, 1, RankPhase::Running);
    assert_eq!(world.attempt(run).started_us, None);
}

#[test]
fn run_counts_as_started_even_if_only_its_end_is_reported() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.end(run, 0, EndKind::Signaled { signal: 11 });
    assert_eq!(world.attempt(run).started_us, Some(world.now_us));
}

#[test]
fn end_without_reason_counts_as_infrastructure_failure() {
    let (mut world, run) = running();
    let (node, report) = world.build_report(run, 0, RankPhase::Ended);
    world.send(node, report);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    assert_eq!((world.run(run).losses, world.run(run).failures), (1, 0));
}

#[test]
fn three_consecutive_launch_failures_cordon_node() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G"), ("node-2", "A100-80G")]);
    let run = world.submit(gpus(1));
    let node_fault = EndKind::LaunchFailed { node_fault: true };
    for _ in 0..2 {
        world.place_on(run, &[("node-1", &[0])]);
        world.end(run, 0, node_fault.clone());
    }
    // A successful launch resets the failure count.
    world.place_on(run, &[("node-1", &[0])]);
    world.report(run, 0, RankPhase::Running);
    world.end(run, 0, EndKind::Lost);
    for _ in 0..2 {
        world.place_on(run, &[("node-1", &[0])]);
        world.end(run, 0, node_fault.clone());
        assert!(world.state.nodes()["node-1"].is_ready());
    }
    world.place_on(run, &[("node-1", &[0])]);
    let events = world.end(run, 0, node_fault);
    assert!(events.contains(&Event::NodeChanged {
        node: node_name("node-1")
    }));
    match &world.state.nodes()["node-1"].condition {
        NodeCondition::Cordoned { reason } => {
            assert_eq!(
                reason,
                "3 launches in a row failed by the node's own fault, the last: as the node says"
            );
        }
        condition => panic!("{condition:?}"),
    }
    assert_eq!(world.run(run).failures, 0, "not a user failure");
    assert_eq!(world.plan_and_place(), [run], "should move to node-2");
    assert_eq!(world.attempt(run).members[0].node, node_name("node-2"));
    world.accept(Command::Uncordon(commands::Uncordon {
        node: node_name("node-1"),
    }));
    assert_eq!(world.state.nodes()["node-1"].launch_failures, 0);
}

#[test]
fn launch_failures_caused_by_user_do_not_cordon_node() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    for _ in 0..5 {
        let run = world.submit(gpus(1));
        world.place_on(run, &[("node-1", &[0])]);
        world.end(run, 0, EndKind::LaunchFailed { node_fault: false });
        assert!(world.run(run).is_ended());
    }
    assert!(world.state.nodes()["node-1"].is_ready());
}

#[test]
fn stale_entry_in_node_report_does_not_block_its_other_entries() {
    let (mut world, run) = running();
    let other = world.submit(gpus(1));
    world.place_on(other, &[("node-1", &[1])]);
    let (node, mut stale) = world.build_report(run, 0, RankPhase::Ended);
    stale.epoch = Epoch(0);
    let (_, fresh) = world.build_report(other, 0, RankPhase::Running);
    let events = world.apply(Command::Report(commands::Report {
        node,
        members: vec![stale, fresh],
    }));
    assert!(matches!(
        events.as_slice(),
        [Event::StaleReport { .. }, Event::MemberChanged { .. }]
    ));
}

#[test]
fn exec_is_allowed_only_while_run_is_running_and_is_audited() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let run = world.submit(gpus(1));
    let enter = |member: u32| {
        Command::Enter(commands::Enter {
            run,
            member,
            purpose: "nvidia-smi -l".to_owned(),
        })
    };
    assert_eq!(world.reject(enter(0)).kind, RejectionKind::Conflict);
    world.place_on(run, &[("node-1", &[0])]);
    assert_eq!(world.reject(enter(0)).kind, RejectionKind::Conflict);
    world.report(run, 0, RankPhase::Running);
    assert_eq!(world.accept(enter(0)), [Event::RunEntered { run }]);
    assert_eq!(world.reject(enter(1)).kind, RejectionKind::NotFound);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.reject(enter(0)).kind, RejectionKind::Conflict);
    let audit = world.audit();
    let entered = audit.iter().find(|one| one.action == "run.enter");
    let entered = entered.map(|one| (one.subject.as_str(), one.detail.contains("nvidia-smi -l")));
    assert_eq!(entered, Some((run.to_string().as_str(), true)));
}
