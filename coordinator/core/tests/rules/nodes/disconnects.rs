//! Tests whether runs on a disconnected node restart elsewhere (`fence`), continue (`keep`) or await it (`wait`).

use coordinator_admission::RejectionKind;
use coordinator_core::commands::{self, Command};
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use coordinator_scheduler::explain::explain;
use platform_spec::{OnDisconnect, RankPhase, RunId, WorkloadSpec};

const HOUR_MS: u64 = 3_600_000;

fn with_policy(on_disconnect: OnDisconnect) -> WorkloadSpec {
    WorkloadSpec {
        on_disconnect,
        ..gpus(1)
    }
}

/// Creates two nodes and starts a run on the second device of `node-1`.
fn running(on_disconnect: OnDisconnect) -> (World, RunId) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let run = world.submit(with_policy(on_disconnect));
    world.place_on(run, &[("node-1", &[1])]);
    world.report(run, 0, RankPhase::Running);
    (world, run)
}

fn lose(world: &mut World) {
    let node = node_name("node-1");
    world.accept(Command::LoseNode(commands::LoseNode {
        node,
        silent_since_us: None,
    }));
}

fn reconnect(world: &mut World) {
    world.join(describe("node-1", "default", "2xA100-80G"));
}

fn give_up() -> Command {
    Command::GiveUp(commands::GiveUp {
        node: node_name("node-1"),
        reason: "burnt out".to_owned(),
        silent_since_us: None,
    })
}

fn explanation(world: &World, run: RunId) -> (String, String) {
    let waiting = explain(&world.state, world.run(run));
    (waiting.summary, waiting.hint.unwrap_or_default())
}

#[test]
fn by_default_run_on_lost_node_is_rescheduled_on_another_node_immediately() {
    let (mut world, run) = running(OnDisconnect::Fence);
    lose(&mut world);
    assert_eq!(world.plan_and_place(), [run]);
    assert_eq!(world.attempt(run).members[0].node, node_name("node-2"));
}

#[test]
fn run_set_to_keep_running_stays_active_when_its_node_is_lost() {
    let (mut world, run) = running(OnDisconnect::Keep);
    lose(&mut world);
    assert_eq!(world.run(run).phase, RunPhase::Active);
    assert_eq!(world.plan_and_place(), []);
    let (summary, hint) = explanation(&world, run);
    assert!(
        summary.starts_with("node node-1 is unreachable"),
        "{summary}"
    );
    assert!(hint.ends_with("platform nodes give-up node-1"), "{hint}");
    let node = node_name("node-1");
    assert_eq!(
        world.accept(Command::LoseNode(commands::LoseNode {
            node,
            silent_since_us: None
        })),
        [],
        "losing a node twice should be a no-op"
    );
    // After the node reconnects, the same attempt continues and its result is accepted.
    reconnect(&mut world);
    assert_eq!(explanation(&world, run).0, "the run is active");
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert!(world.run(run).is_ended());
}

#[test]
fn run_set_to_keep_running_is_requeued_if_its_node_rebooted() {
    let (mut world, run) = running(OnDisconnect::Keep);
    lose(&mut world);
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.boot_id = "boot-2".to_owned();
    world.join(description);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    assert_eq!(world.plan_and_place(), [run]);
}

#[test]
fn abandoning_node_requeues_runs_and_ignores_late_reports() {
    let (mut world, run) = running(OnDisconnect::Keep);
    let rejection = world.reject(give_up());
    assert_eq!(rejection.kind, RejectionKind::Conflict);
    assert_eq!(
        rejection.message,
        "node node-1 is not lost: its agent has not timed out"
    );
    lose(&mut world);
    let (node, late) = world.build_report(run, 0, RankPhase::Running);
    world.accept(give_up());
    let audit = world.audit().pop().expect("audit entry");
    assert_eq!(
        (audit.action.as_str(), audit.subject.as_str()),
        ("node.give-up", "node-1")
    );
    assert!(audit.detail.contains("burnt out"));
    assert_eq!(world.plan_and_place(), [run]);
    let events = world.send(node, late);
    assert!(matches!(events.as_slice(), [Event::StaleReport { .. }]));
}

#[test]
fn run_set_to_wait_for_its_node_restarts_there_when_node_reconnects() {
    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    lose(&mut world);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    assert_eq!(world.plan_and_place(), [], "should wait for its node");
    let (summary, hint) = explanation(&world, run);
    assert_eq!(
        summary,
        "held: waiting for node node-1 to reconnect; otherwise restarts on another node in 3600 s"
    );
    assert!(hint.ends_with("platform nodes give-up node-1"));
    // The run that waited for this node restarts before a queued run that needs the entire node.
    let other = world.submit(gpus(2));
    world.place_on(other, &[("node-2", &[0, 1])]);
    let next = world.submit(gpus(2));
    reconnect(&mut world);
    let attempt = world.attempt(run);
    assert_eq!((attempt.number, world.run(run).losses), (2, 1));
    assert_eq!(attempt.members[0].devices[0].device, device("node-1", 1));
    assert_eq!(world.run(next).phase, RunPhase::Queued);
}

#[test]
fn run_set_to_wait_for_its_node_restarts_there_after_node_lease_expires() {
    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    world.end(run, 0, EndKind::Fenced);
    let attempt = world.attempt(run);
    assert_eq!(attempt.number, 2);
    assert_eq!(attempt.members[0].devices[0].device, device("node-1", 1));
}

#[test]
fn run_stops_waiting_for_node_on_timeout_or_when_node_is_abandoned() {
    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    lose(&mut world);
    world.now_us += HOUR_MS * 1000;
    world.accept(Command::Tick);
    assert_eq!(world.plan_and_place(), [run]);

    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    lose(&mut world);
    world.accept(give_up());
    assert_eq!(world.plan_and_place(), [run]);
}

#[test]
fn run_set_to_wait_for_its_node_restarts_once_node_is_uncordoned() {
    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    let node = node_name("node-1");
    let reason = "smells of smoke".to_owned();
    world.accept(Command::Cordon(commands::Cordon {
        node: node.clone(),
        reason,
    }));
    lose(&mut world);
    reconnect(&mut world);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    world.accept(Command::Uncordon(commands::Uncordon { node }));
    assert_eq!(world.attempt(run).number, 2);
    assert_eq!(world.run(run).phase, RunPhase::Active);
}

#[test]
fn waiting_run_is_requeued_if_quota_was_removed() {
    let (mut world, run) = running(OnDisconnect::Wait { for_ms: HOUR_MS });
    lose(&mut world);
    world.quota("default", 0, Some(0), None);
    reconnect(&mut world);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    assert_eq!(world.run(run).held_until_us, None);
    world.quota("default", 4, None, None);
    assert_eq!(world.plan_and_place(), [run]);
}

#[test]
fn waiting_multi_node_run_restarts_when_all_its_nodes_reconnect() {
    let (mut world, _) = running(OnDisconnect::Fence);
    let gang = WorkloadSpec {
        on_disconnect: OnDisconnect::Wait { for_ms: HOUR_MS },
        ..gang(2)
    };
    let run = world.submit(gang);
    world.place_on(run, &[("node-1", &[0]), ("node-2", &[0])]);
    lose(&mut world);
    world.end(run, 1, EndKind::Stopped);
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    reconnect(&mut world);
    let nodes: Vec<_> = world.attempt(run).members.iter().map(|m| &m.node).collect();
    assert_eq!(nodes, [&node_name("node-1"), &node_name("node-2")]);
    assert_eq!(world.attempt(run).number, 2);
}

#[test]
fn rejects_zero_as_time_to_wait_for_disconnected_node() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let rejection = world.reject(submit(with_policy(OnDisconnect::Wait { for_ms: 0 })));
    assert_eq!(rejection.kind, RejectionKind::Invalid);
}

#[test]
fn spec_stored_without_on_disconnect_defaults_to_restarting_on_another_node() {
    let (world, run) = running(OnDisconnect::Fence);
    let spec = rmp_serde::to_vec_named(&*world.run(run).spec).expect("encode spec");
    let text = String::from_utf8_lossy(&spec).into_owned();
    assert!(!text.contains("on_disconnect"), "the default is omitted");
    let decoded: WorkloadSpec = rmp_serde::from_slice(&spec).expect("decode spec");
    assert_eq!(decoded.on_disconnect, OnDisconnect::Fence);
    for policy in [OnDisconnect::Keep, OnDisconnect::Wait { for_ms: HOUR_MS }] {
        let spec = rmp_serde::to_vec_named(&with_policy(policy)).expect("encode spec");
        let decoded: WorkloadSpec = rmp_serde::from_slice(&spec).expect("decode spec");
        assert_eq!(decoded.on_disconnect, policy);
    }
}
