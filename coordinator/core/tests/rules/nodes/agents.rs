//! Binding of node names to agents.

use coordinator_admission::RejectionKind;
use coordinator_core::cluster::{JoinToken, Joiner};
use coordinator_core::commands;
use coordinator_core::commands::Command;
use coordinator_core::nodes::AgentIdentity;
use coordinator_fixtures::*;

fn agent(credential: &str, key: &str) -> AgentIdentity {
    AgentIdentity {
        credential: credential.to_owned(),
        key_hash: (!key.is_empty()).then(|| key.to_owned()),
    }
}

fn bind(credential: &str, key: &str) -> Command {
    Command::BindAgent(commands::BindAgent {
        node: node_name("node-1"),
        agent: agent(credential, key),
    })
}

fn give_up() -> Command {
    Command::GiveUp(commands::GiveUp {
        node: node_name("node-1"),
        reason: "its disk was replaced".to_owned(),
        silent_since_us: None,
    })
}

fn bound(credential: &str, key: &str) -> World {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G")]);
    world.accept(bind(credential, key));
    world
}

#[test]
fn only_agent_that_owns_node_name_can_reconnect() {
    for (first, again, is_accepted) in [
        (("token-1", "a"), ("token-1", "a"), true),
        (("token-1", "a"), ("token-2", "a"), true),
        (("token-1", "a"), ("token-1", "b"), false),
        (("token-1", "a"), ("token-2", "b"), false),
        // The agent was upgraded or downgraded. Older versions send no key.
        (("token-1", ""), ("token-1", "a"), true),
        (("token-1", "a"), ("token-1", ""), true),
        (("token-1", ""), ("token-2", "a"), false),
        (("token-1", "a"), ("token-2", ""), false),
    ] {
        let mut world = bound(first.0, first.1);
        let case = format!("{first:?}, then {again:?}");
        if is_accepted {
            world.accept(bind(again.0, again.1));
            let identity = agent(again.0, again.1);
            let checked = world.state.check_agent(&node_name("node-1"), &identity);
            assert_eq!(checked, Ok(false), "{case}");
        } else {
            let rejection = world.reject(bind(again.0, again.1));
            assert_eq!(rejection.kind, RejectionKind::Refused, "{case}");
            assert!(rejection.hint.expect("hint").contains("give-up node-1"));
        }
    }
}

#[test]
fn legacy_agent_without_key_does_not_clear_stored_key() {
    let mut world = bound("token-1", "a");
    world.accept(bind("token-1", ""));
    world.reject(bind("token-1", "b"));
}

#[test]
fn only_first_new_agent_can_take_over_abandoned_node() {
    let mut world = bound("token-1", "a");
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
    world.reject(bind("token-2", "b"));
    world.accept(give_up());
    world.accept(bind("token-2", "b"));
    world.reject(bind("token-1", "a"));
}

#[test]
fn returning_agent_reclaims_abandoned_node() {
    let mut world = bound("token-1", "a");
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
    world.accept(give_up());
    world.accept(bind("token-1", "a"));
    world.reject(bind("token-2", "b"));
}

#[test]
fn replacement_agent_is_rejected_until_node_with_active_runs_is_declared_lost() {
    let mut world = bound("credential-1", "a");
    let run = world.submit(gpus(1));
    world.place_on(run, &[("node-1", &[0])]);
    world.accept(Command::CreateJoinToken(commands::CreateJoinToken {
        hash: "hash".to_owned(),
        token: JoinToken {
            id: "join-1".to_owned(),
            joiner: Joiner::Agent {
                node: node_name("node-1"),
            },
            expires_us: world.now_us + 1_000_000,
        },
    }));
    world.accept(Command::Join(commands::Join {
        hash: "hash".to_owned(),
        credential: "credential-2".to_owned(),
        address: None,
        feature_level: 1,
    }));
    let rejection = world.reject(bind("credential-2", "b"));
    assert_eq!(rejection.kind, RejectionKind::Conflict);
    world.accept(Command::LoseNode(commands::LoseNode {
        node: node_name("node-1"),
        silent_since_us: None,
    }));
    world.accept(bind("credential-2", "b"));
}
