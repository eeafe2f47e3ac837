//! Faults of devices and nodes: who stops for them, who is placed elsewhere, and what ends them.

use coordinator_admission::{NodeDescription, RefusalKind};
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

fn tell(world: &mut World, faults: &[Fault]) -> Vec<Event> {
    world.accept(Command::NoteFaults(commands::NoteFaults {
        node: node_name("node-1"),
        faults: faults.to_vec(),
    }))
}

fn nodes_of(world: &World, run: RunId) -> Vec<String> {
    let members = world.attempt(run).members.iter();
    members.map(|member| member.node.to_string()).collect()
}

#[test]
fn who_holds_a_device_that_broke_goes_on_elsewhere_and_it_is_no_failure_of_theirs() {
    let mut world = world();
    let run = world.submit(gpus(1));
    let beside = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.place_on(beside, &[("node-1", &[1])]);
    let events = tell(&mut world, &[fault(Some(0), "xid-79")]);
    assert!(events.contains(&Event::RunStopping { run }), "{events:?}");
    assert_eq!(world.attempt(beside).stopping, None);
    match &world.attempt(run).stopping {
        Some(StopReason::Quarantined { why }) => assert_eq!(why, "node-1-gpu-0: it broke"),
        other => panic!("{other:?}"),
    }
    // Its share is its own until the node says that it is gone.
    assert_eq!(world.run(run).phase, RunPhase::Active);
    world.end(run, 0, EndKind::Exited { code: 1 });
    assert_eq!((world.run(run).failures, world.run(run).losses), (0, 1));
    assert_eq!(world.plan_and_place(), [run]);
    assert_eq!(nodes_of(&world, run), ["node-2"]);
    // Said again it is no news, and writes nothing.
    assert_eq!(tell(&mut world, &[fault(Some(0), "xid-79")]), []);
}

#[test]
fn a_run_that_breaks_every_device_it_gets_fails_before_it_has_had_them_all() {
    let mut world = World::with_nodes(&[("node-1", "8xA100-80G"), ("node-2", "8xA100-80G")]);
    let run = world.submit(gpus(1));
    let mut broken = 0;
    while world.run(run).phase == RunPhase::Queued {
        assert_eq!(world.plan_and_place(), [run]);
        let member = world.attempt(run).members[0].clone();
        world.accept(Command::NoteFaults(commands::NoteFaults {
            node: member.node,
            faults: vec![Fault {
                device: Some(member.devices[0].device.clone()),
                ..fault(None, "xid-119")
            }],
        }));
        world.end(run, 0, EndKind::Exited { code: 1 });
        broken += 1;
    }
    assert_eq!((world.outcome(run), broken), (Some(RunOutcome::Failed), 11));
}

#[test]
fn a_quarantined_device_is_given_to_nobody_until_an_operator_releases_it() {
    let mut world = world();
    tell(&mut world, &[fault(Some(0), "remap-failed")]);
    // The agent has started again, and knows of nothing.
    assert_eq!(tell(&mut world, &[]), []);
    let refusal = {
        let run = world.submit(gpus(1));
        let refusal = world.try_place(placement(run, 1, &[("node-1", &[0])]));
        world.cancel(run);
        refusal
    };
    assert!(refusal.is_err_and(|why| why.contains("taken")));
    let both = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
    let (node, device) = (node_name("node-1"), device("node-1", 0));
    world.accept(Command::ReleaseDevice(commands::ReleaseDevice {
        node: node.clone(),
        device: device.clone(),
    }));
    assert_eq!(world.plan_and_place(), [both]);
    let refusal = world.refuse(Command::ReleaseDevice(commands::ReleaseDevice {
        node,
        device,
    }));
    assert_eq!(refusal.kind, RefusalKind::Conflict);
}

#[test]
fn a_device_that_others_use_is_avoided_for_as_long_and_whoever_holds_it_goes_on() {
    let mut world = world();
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    let used = [0, 1].map(|index| fault(Some(index), "off-platform"));
    tell(&mut world, &used);
    assert_eq!(world.attempt(run).stopping, None);
    let later = [(); 2].map(|()| world.submit(gpus(1)));
    assert_eq!(world.plan_and_place(), [later[0]]);
    assert_eq!(nodes_of(&world, later[0]), ["node-2"]);
    tell(&mut world, &[]);
    assert_eq!(world.plan_and_place(), [later[1]]);
}

#[test]
fn a_node_whose_disk_is_full_takes_nothing_and_says_why_until_there_is_room() {
    let mut world = world();
    tell(&mut world, &[fault(None, "disk-full")]);
    let node = &world.state.nodes()["node-1"];
    assert_eq!(node.condition, NodeCondition::Ready);
    assert!(!node.is_ready());
    let words = node.unfit().map(|known| known.fault.words.as_str());
    assert_eq!(words, Some("it broke"));
    let run = world.submit(gpus(2));
    assert_eq!(world.plan_and_place(), []);
    tell(&mut world, &[]);
    assert_eq!(world.plan_and_place(), [run]);
}

#[test]
fn the_policy_in_force_says_what_is_done_and_a_node_is_cordoned_once() {
    let mut world = world();
    world.set_policy(|policy| {
        let responses = &mut policy.health.responses;
        responses.insert("disk-full".to_owned(), FaultResponse::Cordon);
    });
    tell(&mut world, &[fault(None, "disk-full")]);
    let condition = |world: &World| world.state.nodes()["node-1"].condition.clone();
    let reason = "it broke".to_owned();
    assert_eq!(condition(&world), NodeCondition::Cordoned { reason });
    // An operator's word stands though the fault is still there.
    let node = node_name("node-1");
    world.accept(Command::Uncordon(commands::Uncordon { node }));
    assert_eq!(tell(&mut world, &[fault(None, "disk-full")]), []);
    assert_eq!(condition(&world), NodeCondition::Ready);
}

#[test]
fn a_restart_of_the_node_ends_a_fault_that_it_mended_and_not_an_operators_word() {
    let mut world = world();
    tell(&mut world, &[fault(Some(0), "xid-79")]);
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
    // Until the agent has looked, nobody knows.
    assert_eq!(withheld(&world), [true, true]);
    tell(&mut world, &[]);
    assert_eq!(withheld(&world), [false, true]);
    // The device is taken out, and the operator's word with it.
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
fn a_device_that_is_not_there_and_a_list_without_end_are_refused() {
    let mut world = world();
    let refusal = world.refuse(Command::Quarantine(commands::Quarantine {
        node: node_name("node-1"),
        device: device("node-2", 0),
        reason: "a typing error".to_owned(),
    }));
    assert_eq!(refusal.kind, RefusalKind::NotFound);
    assert_eq!(
        refusal.allowed.as_deref(),
        Some("node-1-gpu-0, node-1-gpu-1")
    );
    world.refuse(Command::NoteFaults(commands::NoteFaults {
        node: node_name("node-1"),
        faults: vec![fault(None, "odd"); 5_000],
    }));
}
