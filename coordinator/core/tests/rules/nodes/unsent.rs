//! What lost nodes have not sent.

use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::runs::EndKind;
use coordinator_fixtures::*;
use platform_spec::MemberKey;
use std::collections::BTreeSet;

#[test]
fn what_a_lost_node_has_not_sent_is_known_until_it_is_back_or_given_up() {
    let devices = "2xA100-80G";
    let mut world = World::with_nodes(&[("node-1", devices), ("node-2", "")]);
    let (early, late) = (world.submit(gpus(1)), world.submit(gpus(1)));
    world.plan_and_place();
    world.end(early, 0, EndKind::Exited { code: 0 });
    world.now_us += 10;
    let since_us = world.now_us;
    world.end(late, 0, EndKind::Exited { code: 0 });
    let node = node_name("node-1");
    let key = MemberKey {
        run: late,
        attempt: 1,
        member: 0,
    };
    let members = world.state.ended_on(&node, since_us);
    assert_eq!(members, BTreeSet::from([key]));
    assert!(world.state.ended_on(&node_name("node-2"), 0).is_empty());
    let lose = |world: &mut World| {
        world.accept(Command::NoteUnsent(commands::NoteUnsent {
            node: node.clone(),
            members: members.clone(),
        }));
        assert!(!world.state.was_lost_with(key, &node), "it is still there");
        world.accept(Command::LoseNode(commands::LoseNode {
            node: node.clone(),
            silent_since_us: None,
        }));
        assert!(world.state.was_lost_with(key, &node));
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
    assert!(!world.state.was_lost_with(key, &node));
}
