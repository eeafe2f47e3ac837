//! Device and node faults: eviction, placement and recovery.

use coordinator_admission::{NodeDescription, RejectionKind};
use coordinator_core::commands::{self, Command};
use coordinator_core::nodes::NodeCondition;
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase, StopReason};
use coordinator_core::state::Event;
use coordinator_fixtures::*;
use platform_spec::{Fault, FaultResponse, RunId};

fn world() -> World {
    World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "A100-80G")])
}

fn fault(index: Option<u32>, name: &str) -> Fault {
    Fault {
        device: index.map(|index| device("node-1", index)),
        name: name.to_owned(),
        words: "it broke".to_owned(),
        since_us: 1,
        needs_reset: false,
    }
}

fn report_faults(world: &mut World, faults: &[Fault]) -> Vec<Event> {
    world.accept(Command::NoteFaults(commands::NoteFaults {
        node: node_name("node-1"),
        faults: faults.to_vec(),
    }))
}

fn nodes_of(world: &World, run: RunId) -> Vec<String> {
    let ranks = world.attempt(run).members.iter();
    ranks.map(|rank| rank.node.to_string()).collect()
}

#[test]
fn device_fault_requeues_run_without_counting_failure() {
    let mut world = world();
    let run = world.submit(gpus(1));
    let neighbor = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.place_on(neighbor, &[("node-1", &[1])]);
    let events = report_faults(&mut world, &[fault(Some(0), "xid-79")]);
    assert!(events.contains(&Event::RunStopping { run }), "{events:?}");
    assert_eq!(world.attempt(neighbor).stopping, None);
    match &world.attempt(run).stopping {
        Some(StopReason::Quarantined { why }) => assert_eq!(why, "node-1-gpu-0: it broke"),
        other => panic!("{other:?}"),
    }
    // The run keeps its allocation until the node reports that it has ended.
    assert_eq!(world.run(run).phase, RunPhase::Active);
    world.end(run, 0, EndKind::Exited { code: 1 });
    assert_eq!((world.run(run).failures, world.run(run).losses), (0, 1));
    assert_eq!(world.plan_and_place(), [run]);
    assert_eq!(nodes_of(&world, run), ["node-2"]);
    // A duplicate fault report is a no-op.
    assert_eq!(report_faults(&mut world, &[fault(Some(0), "xid-79")]), []);
}

#[test]
fn run_causing_repeated_device_faults_eventually_fails() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    let run = world.submit(gpus(1));
    let mut broken = 0;
    while world.run(run).phase == RunPhase::Queued {
        assert_eq!(world.plan_and_place(), [run]);
        let rank = world.attempt(run).members[0].clone();
        world.accept(Command::NoteFaults(commands::NoteFaults {
            node: rank.node,
            faults: vec![Fault {
                device: Some(rank.devices[0].device.clone()),
                ..fault(None, "xid-119")
            }],
        }));
        world.end(run, 0, EndKind::Exited { code: 1 });
        broken += 1;
    }
    assert_eq!((world.outcome(run), broken), (Some(RunOutcome::Failed), 11));
}

#[test]
fn quarantined_device_gets_no_runs_until_quarantine_is_lifted() {
    let mut world = world();
    report_faults(&mut world, &[fault(Some(0), "remap-failed")]);
    // The quarantine remains even if the agent reports no faults, as it does after a restart.
    assert_eq!(report_faults(&mut world, &[]), []);
    let rejection = {
        let run = world.submit(gpus(1));
        let rejection = world.try_place(placement(run, 1, &[("node-1", &[0])]));
        world.cancel(run);
        rejection
    };
    assert!(rejection.is_err_and(|why| why.contains("taken")));
    let both = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
    let (node, device) = (node_name("node-1"), device("node-1", 0));
    world.accept(Command::ReleaseDevice(commands::ReleaseDevice {
        node: node.clone(),
        device: device.clone(),
    }));
    assert_eq!(world.plan_and_place(), [both]);
    let rejection = world.reject(Command::ReleaseDevice(commands::ReleaseDevice {
        node,
        device,
    }));
    assert_eq!(rejection.kind, RejectionKind::Conflict);
}

#[test]
fn gpu_used_outside_platform_keeps_its_runs_but_gets_no_new_runs() {
    let mut world = world();
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    let used = [0, 1].map(|index| fault(Some(index), "off-platform"));
    report_faults(&mut world, &used);
    assert_eq!(world.attempt(run).stopping, None);
    let later = [(); 2].map(|()| world.submit(gpus(1)));
    assert_eq!(world.plan_and_place(), [later[0]]);
    assert_eq!(nodes_of(&world, later[0]), ["node-2"]);
    report_faults(&mut world, &[]);
    assert_eq!(world.plan_and_place(), [later[1]]);
}

#[test]
fn node_with_full_disk_is_unschedulable_until_cleared() {
    let mut world = world();
    report_faults(&mut world, &[fault(None, "disk-full")]);
    let node = &world.state.nodes()["node-1"];
    assert_eq!(node.condition, NodeCondition::Ready);
    assert!(!node.is_ready());
    let message = node
        .blocking_fault()
        .map(|entry| entry.fault.words.as_str());
    assert_eq!(message, Some("it broke"));
    let run = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
    report_faults(&mut world, &[]);
    assert_eq!(world.plan_and_place(), [run]);
}

#[test]
fn fault_policy_cordons_node_only_once() {
    let mut world = world();
    world.set_policy(|policy| {
        let responses = &mut policy.health.responses;
        responses.insert("disk-full".to_owned(), FaultResponse::Cordon);
    });
    report_faults(&mut world, &[fault(None, "disk-full")]);
    let condition = |world: &World| world.state.nodes()["node-1"].condition.clone();
    let reason = "it broke".to_owned();
    assert_eq!(condition(&world), NodeCondition::Cordoned { reason });
    // After a manual uncordon, reporting the same fault does not cordon the node again.
    let node = node_name("node-1");
    world.accept(Command::Uncordon(commands::Uncordon { node }));
    assert_eq!(report_faults(&mut world, &[fault(None, "disk-full")]), []);
    assert_eq!(condition(&world), NodeCondition::Ready);
}

#[test]
fn reboot_clears_fault_but_not_manual_quarantine() {
    let mut world = world();
    report_faults(&mut world, &[fault(Some(0), "xid-79")]);
    world.accept(Command::Quarantine(commands::Quarantine {
        node: node_name("node-1"),
        device: device("node-1", 1),
        reason: "its fan rattles".to_owned(),
    }));
    let description = world.state.nodes()["node-1"].description.clone();
    world.join(NodeDescription {
        boot_id: "another".to_owned(),
        ..NodeDescription::clone(&description)
    });
    let withheld = |world: &World| -> Vec<bool> {
        let devices = world.state.nodes()["node-1"].devices.iter();
        devices.map(|grants| grants.is_withheld).collect()
    };
    // Both devices stay unschedulable until the agent's first health report.
    assert_eq!(withheld(&world), [true, true]);
    report_faults(&mut world, &[]);
    assert_eq!(withheld(&world), [false, true]);
    // A manual quarantine can be released after its device has been removed.
    world.join(NodeDescription {
        devices: description.devices[..1].to_vec(),
        ..NodeDescription::clone(&description)
    });
    world.accept(Command::ReleaseDevice(commands::ReleaseDevice {
        node: node_name("node-1"),
        device: device("node-1", 1),
    }));
    assert_eq!(world.state.nodes()["node-1"].faults, []);
}

#[test]
fn rejects_unknown_device_and_oversized_fault_list() {
    let mut world = world();
    let rejection = world.reject(Command::Quarantine(commands::Quarantine {
        node: node_name("node-1"),
        device: device("node-2", 0),
        reason: "a typing error".to_owned(),
    }));
    assert_eq!(rejection.kind, RejectionKind::NotFound);
    assert_eq!(
        rejection.allowed.as_deref(),
        Some("node-1-gpu-0, node-1-gpu-1")
    );
    world.reject(Command::NoteFaults(commands::NoteFaults {
        node: node_name("node-1"),
        faults: vec![fault(None, "odd"); 5_000],
    }));
}
