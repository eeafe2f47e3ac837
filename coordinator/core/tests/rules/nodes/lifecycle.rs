//! Node registration, hardware changes, cordoning, loss and recovery.

use coordinator_admission::{NodeDescription, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::nodes::NodeCondition;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{RunId, WorkloadSpec};

fn with_placed_run() -> (World, RunId) {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[1])]);
    (world, run)
}

fn assert_lost(world: &World, run: RunId, message: &str) {
    assert_eq!(world.run(run).phase, RunPhase::Queued);
    assert_eq!((world.run(run).failures, world.run(run).losses), (0, 1));
    let end = world.attempt(run).end.clone().expect("attempt has ended");
    assert_eq!((end.kind, end.message.as_str()), (EndKind::Lost, message));
}

#[test]
fn joining_node_creates_its_pool() {
    let mut world = World::new();
    world.join(describe("node-1", "gold", "A100-80G"));
    assert_eq!(
        world.state.pools()["gold"].description,
        "created when node node-1 joined"
    );
}

#[test]
fn registering_unchanged_node_again_changes_nothing() {
    let (mut world, run) = with_placed_run();
    let description = NodeDescription::clone(&world.state.nodes()["node-1"].description);
    let outbox = world.state.outbox().len();
    let events = world.accept(Command::RegisterNode(commands::RegisterNode {
        description: Box::new(description),
    }));
    assert_eq!(events, []);
    assert_eq!(world.state.outbox().len(), outbox);
    assert_eq!(world.run(run).phase, RunPhase::Active);
}

#[test]
fn rejects_duplicate_device_id() {
    let mut world = World::new();
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.devices[1].id = device("node-1", 0);
    let rejection = world.reject(Command::RegisterNode(commands::RegisterNode {
        description: Box::new(description),
    }));
    assert_eq!(
        rejection.message,
        "node node-1 reported device node-1-gpu-0 twice"
    );
}

#[test]
fn node_reboot_releases_allocations() {
    let (mut world, run) = with_placed_run();
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.boot_id = "boot-2".to_owned();
    world.join(description);
    assert_lost(&world, run, "the node rebooted");
    assert_eq!(world.state.nodes()["node-1"].devices[1].share_milli, 0);
}

#[test]
fn removing_device_ends_only_attempt_that_uses_it() {
    let (mut world, run) = with_placed_run();
    let other = world.submit(gpus(1));
    world.place_on(other, &[("node-1", &[0])]);
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.devices.remove(1);
    world.join(description);
    assert_lost(&world, run, "a device it held has vanished");
    assert_eq!(world.run(other).phase, RunPhase::Active);
    assert_eq!(world.state.nodes()["node-1"].devices.len(), 1);
    world.end(other, 0, EndKind::Exited { code: 0 });
}

#[test]
fn reordered_devices_keep_their_allocations() {
    let (mut world, run) = with_placed_run();
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.devices.reverse();
    world.join(description);
    assert_eq!(world.run(run).phase, RunPhase::Active);
    assert_eq!(world.state.nodes()["node-1"].devices[0].share_milli, 1_000);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.state.nodes()["node-1"].devices[0].share_milli, 0);
}

#[test]
fn device_reporting_less_memory_than_is_allocated_counts_as_removed() {
    let (mut world, run) = with_placed_run();
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.devices[1].memory_mib -= 1;
    world.join(description);
    assert_lost(&world, run, "a device it held has vanished");
}

#[test]
fn overcommitted_node_keeps_runs_but_accepts_no_more() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    let spec = WorkloadSpec {
        memory_mib: Some(300 * 1024),
        ..gpus(1)
    };
    let run = world.submit(spec);
    world.place_on(run, &[("node-1", &[0])]);
    let mut description = describe("node-1", "default", "2xA100-80G");
    description.memory_mib = 100 * 1024;
    world.join(description);
    assert_eq!(world.run(run).phase, RunPhase::Active);
    world.submit(WorkloadSpec {
        memory_mib: Some(1),
        ..gpus(1)
    });
    assert_eq!(world.plan_and_place(), []);
    world.end(run, 0, EndKind::Exited { code: 0 });
    assert_eq!(world.plan_and_place().len(), 1);
}

#[test]
fn lost_node_releases_allocations_and_recovers_on_rejoin() {
    let (mut world, run) = with_placed_run();
    let node = node_name("node-1");
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node.clone(),
        silent_since_us: None,
    }));
    assert_lost(&world, run, "node node-1 was not heard past its lease");
    assert_eq!(
        world.accept(Command::LoseNode(commands::LoseNode {
            node: node.clone(),
            silent_since_us: None
        })),
        [],
        "losing a node twice should be a no-op"
    );
    let rejection = world.reject(Command::Uncordon(commands::Uncordon { node }));
    assert_eq!(rejection.kind, RejectionKind::Conflict);
    assert_eq!(rejection.message, "node node-1 is lost");
    world.join(describe("node-1", "default", "2xA100-80G"));
    assert!(world.state.nodes()["node-1"].is_ready());
}

#[test]
fn cordon_survives_node_loss() {
    let (mut world, run) = with_placed_run();
    let node = node_name("node-1");
    world.accept(Command::Cordon(commands::Cordon {
        node: node.clone(),
        reason: "smells of smoke".to_owned(),
    }));
    assert_eq!(
        world.run(run).phase,
        RunPhase::Active,
        "cordoning should not stop runs"
    );
    world.accept(Command::LoseNode(commands::LoseNode {
        node,
        silent_since_us: None,
    }));
    assert_lost(&world, run, "node node-1 was not heard past its lease");
    world.join(describe("node-1", "default", "2xA100-80G"));
    assert!(matches!(
        world.state.nodes()["node-1"].condition,
        NodeCondition::Cordoned { .. }
    ));
}

#[test]
fn losing_one_node_stops_and_requeues_whole_multi_node_run() {
    let (mut world, _) = with_placed_run();
    let run = world.submit(gang(2));
    world.place_on(run, &[("node-1", &[0]), ("node-2", &[0])]);
    let events = world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
    assert!(events.contains(&Event::RunStopping { run }));
    assert_eq!(
        world.run(run).phase,
        RunPhase::Active,
        "the other rank is still live"
    );
    world.end(run, 1, EndKind::Stopped);
    assert_lost(&world, run, "node node-1 was not heard past its lease");
}

#[test]
fn unknown_node_error_lists_existing_nodes() {
    let (mut world, _) = with_placed_run();
    let node = node_name("node-9");
    let reason = "x".to_owned();
    for command in [
        Command::Cordon(commands::Cordon {
            node: node.clone(),
            reason: reason.clone(),
        }),
        Command::Uncordon(commands::Uncordon { node: node.clone() }),
        Command::Drain(commands::Drain {
            node: node.clone(),
            reason,
            grace_ms: 0,
        }),
        Command::Evict(commands::Evict { node: node.clone() }),
        Command::LoseNode(commands::LoseNode {
            node,
            silent_since_us: None,
        }),
    ] {
        let rejection = world.reject(command);
        assert_eq!(rejection.kind, RejectionKind::NotFound);
        assert_eq!(rejection.message, "node \"node-9\" does not exist");
        assert_eq!(rejection.allowed.as_deref(), Some("node-1, node-2"));
    }
}

#[test]
fn draining_node_with_largest_grace_period_does_not_overflow() {
    let (mut world, _) = with_placed_run();
    world.accept(Command::Drain(commands::Drain {
        node: node_name("node-1"),
        reason: "some day".to_owned(),
        grace_ms: u64::MAX,
    }));
    assert_eq!(
        world.accept(Command::Evict(commands::Evict {
            node: node_name("node-1")
        })),
        []
    );
}

#[test]
fn rejects_node_with_implausible_capacity() {
    type Change = fn(&mut NodeDescription);
    let table: &[Change] = &[
        |node| node.devices[0].memory_mib = u64::MAX,
        |node| node.cpu_milli = u64::MAX,
        |node| node.memory_mib = u64::MAX,
        |node| *node = describe("node-1", "default", "1025xA100-80G"),
    ];
    for change in table {
        let mut description = describe("node-1", "default", "2xA100-80G");
        change(&mut description);
        let rejection = World::new().reject(Command::RegisterNode(commands::RegisterNode {
            description: Box::new(description),
        }));
        assert_eq!(rejection.kind, RejectionKind::Invalid);
        assert!(
            rejection
                .message
                .starts_with("node node-1 reported implausible capacity")
        );
    }
}
