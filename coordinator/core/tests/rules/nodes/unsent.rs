//! Tracking of ranks whose output was not uploaded before their node was lost.

use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::RankKey;
use std::collections::BTreeSet;

#[test]
fn tracks_unsent_output_until_node_rejoins_or_is_abandoned() {
    let devices = "2xA100-80G";
    let mut world = World::with_nodes(&[("node-1", devices), ("node-2", "")]);
    let (early, late) = (world.submit(gpus(1)), world.submit(gpus(1)));
    world.plan_and_place();
    world.end(early, 0, EndKind::Exited { code: 0 });
    world.now_us += 10;
    let since_us = world.now_us;
    world.end(late, 0, EndKind::Exited { code: 0 });
    let node = node_name("node-1");
    let key = RankKey {
        run: late,
        attempt: 1,
        member: 0,
    };
    let members = world.state.ranks_ended_on(&node, since_us);
    assert_eq!(members, BTreeSet::from([key]));
    assert!(
        world
            .state
            .ranks_ended_on(&node_name("node-2"), 0)
            .is_empty()
    );
    let lose = |world: &mut World| {
        world.accept(Command::NoteUnsent(commands::NoteUnsent {
            node: node.clone(),
            members: members.clone(),
        }));
        assert!(
            !world.state.has_unsent_on_lost_node(key, &node),
            "node is not lost"
        );
        world.accept(Command::LoseNode(commands::LoseNode {
            node: node.clone(),
            silent_since_us: None,
        }));
        assert!(world.state.has_unsent_on_lost_node(key, &node));
    };
    lose(&mut world);
    world.join(describe("node-1", "default", devices));
    assert!(world.state.nodes()[&node].unsent.is_empty());
    lose(&mut world);
    world.accept(Command::GiveUp(commands::GiveUp {
        node: node.clone(),
        reason: "it burnt".to_owned(),
        silent_since_us: None,
    }));
    assert!(!world.state.has_unsent_on_lost_node(key, &node));
}
