//! Replicas of a release stay on different nodes and racks as they start, are replaced and are scaled.

use super::rollout::{REASON, deploy, model, release, request, start_replicas, validate};
use coordinator_admission::NodeDescription;
use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::INTEGRITY_LEVEL;

/// Adds a node. The first letter of the node's name selects its rack.
fn join(world: &mut World, node: &str) {
    world.join(NodeDescription {
        rack: Some(node[..1].to_owned()),
        ..describe(node, "default", "")
    });
}

fn serving_on(nodes: &[&str], level: u32) -> World {
    let mut world = World::new();
    world.accept(Command::AdoptRules(commands::AdoptRules { level }));
    nodes.iter().for_each(|node| join(&mut world, node));
    world.accept(deploy(request(1)));
    validate(&mut world, 1, 0);
    start_replicas(&mut world);
    world
}

fn scale(world: &mut World, replicas: u32) {
    world.accept(Command::Scale(commands::Scale {
        model: model("churn"),
        version: 1,
        replicas,
        reason: Some(REASON.to_owned()),
    }));
    start_replicas(world);
}

/// The node of each ready replica, sorted.
fn nodes(world: &World) -> Vec<&str> {
    let runs = release(world, 1).runs.iter();
    let mut nodes: Vec<&str> = runs
        .filter(|run| world.state.is_replica_ready(**run))
        .map(|run| world.attempt(*run).members[0].node.as_str())
        .collect();
    nodes.sort_unstable();
    nodes
}

#[test]
fn replicas_spread_across_racks_then_nodes() {
    let mut world = serving_on(&["a1", "a2", "b1"], INTEGRITY_LEVEL);
    assert_eq!(nodes(&world), ["a1", "b1"]);
    scale(&mut world, 3);
    assert_eq!(nodes(&world), ["a1", "a2", "b1"]);
    scale(&mut world, 6);
    assert_eq!(nodes(&world), ["a1", "a1", "a2", "a2", "b1", "b1"]);
}

#[test]
fn replacement_avoids_node_of_surviving_replica() {
    let mut world = serving_on(&["a1"], INTEGRITY_LEVEL);
    assert_eq!(nodes(&world), ["a1", "a1"]);
    join(&mut world, "a2");
    let stopped = *release(&world, 1).runs.first().unwrap();
    world.cancel(stopped);
    world.end(stopped, 0, EndKind::Stopped);
    start_replicas(&mut world);
    assert_eq!(nodes(&world), ["a1", "a2"]);
}

#[test]
fn scaling_down_keeps_replicas_on_separate_racks_only_in_upgraded_cluster() {
    for (level, expected) in [
        (INTEGRITY_LEVEL, ["a1", "b1"]),
        (INTEGRITY_LEVEL - 1, ["a1", "a1"]),
    ] {
        let mut world = serving_on(&["a1"], level);
        for (replicas, node) in [(3, "a2"), (4, "b1")] {
            join(&mut world, node);
            scale(&mut world, replicas);
        }
        scale(&mut world, 2);
        assert_eq!(nodes(&world), expected);
    }
}
