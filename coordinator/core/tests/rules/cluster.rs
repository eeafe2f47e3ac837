//! Cluster membership. Join tokens are single-use, role-specific and time-limited.

use coordinator_core::cluster::{CredentialHolder, JoinToken, Joiner};
use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::state::{Event, State};
use coordinator_fixtures::*;
use platform_spec::Epoch;

const HOUR_US: u64 = 3_600 * 1_000_000;

fn token(joiner: Joiner, expires_us: u64) -> Command {
    Command::CreateJoinToken(commands::CreateJoinToken {
        hash: "hash".to_owned(),
        token: JoinToken {
            id: "join-1".to_owned(),
            joiner,
            expires_us,
        },
    })
}

fn join(credential: &str, address: Option<&str>, feature_level: u32) -> Command {
    Command::Join(commands::Join {
        hash: "hash".to_owned(),
        credential: credential.to_owned(),
        address: address.map(str::to_owned),
        feature_level,
    })
}

fn bootstrap() -> Cluster {
    let mut cluster = Cluster::default();
    cluster.accept(Command::FoundCluster(commands::FoundCluster {
        address: "one:7477".to_owned(),
        feature_level: 1,
        credential: "first".to_owned(),
    }));
    cluster
}

/// A state with a manually advanced clock.
#[derive(Default)]
struct Cluster {
    state: State,
    now_us: u64,
}

impl Cluster {
    fn apply(&mut self, command: Command) -> Event {
        let index = self.state.index() + 1;
        let entry = Entry {
            stamp_us: self.now_us,
            actor: "user:ana".to_owned(),
            idempotency_key: None,
            command,
        };
        self.state.apply(index, &entry).remove(0)
    }

    #[track_caller]
    fn accept(&mut self, command: Command) -> Event {
        let event = self.apply(command);
        assert!(event.is_change(), "{event:?}");
        event
    }

    #[track_caller]
    fn reject(&mut self, command: Command) -> String {
        match self.apply(command) {
            Event::Rejected { refusal: rejection } => rejection.message,
            other => panic!("expected a rejection, got {other:?}"),
        }
    }
}

#[test]
fn join_token_is_single_use() {
    let mut cluster = bootstrap();
    cluster.accept(token(Joiner::Coordinator, HOUR_US));
    let joined = cluster.accept(join("second", Some("two:7477"), 1));
    let expected = Event::Joined {
        credential: "second".to_owned(),
        coordinator: Some(2),
    };
    assert_eq!(joined, expected);
    let membership = cluster.state.cluster();
    assert!(membership.is_credential_of("second", &CredentialHolder::Coordinator { id: 2 }));
    assert!(!membership.is_credential_of("second", &CredentialHolder::Coordinator { id: 1 }));
    let error = cluster.reject(join("third", Some("three:7477"), 1));
    assert_eq!(error, "the join token is unknown, used or expired");
}

#[test]
fn join_token_is_rejected_if_expired_or_issued_for_another_role() {
    let mut cluster = bootstrap();
    let node = node_name("node-7");
    cluster.accept(token(Joiner::Agent { node: node.clone() }, HOUR_US));
    let error = cluster.reject(join("x", Some("two:7477"), 1));
    assert_eq!(error, "this join token is for an agent");
    cluster.now_us = HOUR_US;
    let error = cluster.reject(join("x", None, 1));
    assert_eq!(error, "the join token is unknown, used or expired");
    let error = cluster.reject(token(Joiner::Coordinator, 2 * HOUR_US + 1));
    assert_eq!(error, "the join token's expiry is out of range");
    cluster.accept(token(Joiner::Agent { node: node.clone() }, 2 * HOUR_US));
    cluster.accept(join("seven", None, 1));
    let holder = CredentialHolder::Agent { node: node.clone() };
    assert!(cluster.state.cluster().is_credential_of("seven", &holder));
    cluster.accept(Command::RevokeAgent(commands::RevokeAgent { node }));
    assert!(!cluster.state.cluster().is_credential_of("seven", &holder));
}

#[test]
fn rejoining_node_invalidates_old_credential() {
    let mut cluster = bootstrap();
    let node = node_name("node-7");
    for credential in ["old", "new"] {
        cluster.accept(token(Joiner::Agent { node: node.clone() }, HOUR_US));
        cluster.accept(join(credential, None, 1));
    }
    let holder = CredentialHolder::Agent { node };
    let membership = cluster.state.cluster();
    assert!(
        membership.is_credential_of("new", &holder) && !membership.is_credential_of("old", &holder)
    );
}

#[test]
fn removed_coordinator_loses_credential_and_id_is_not_reused() {
    let mut cluster = bootstrap();
    cluster.accept(token(Joiner::Coordinator, HOUR_US));
    cluster.accept(join("second", Some("two:7477"), 1));
    cluster.accept(Command::RemoveCoordinator(commands::RemoveCoordinator {
        id: 2,
    }));
    assert!(!cluster.state.cluster().credentials.contains_key("second"));
    cluster.accept(token(Joiner::Coordinator, HOUR_US));
    let joined = cluster.accept(join("third", Some("two:7477"), 1));
    assert!(matches!(
        joined,
        Event::Joined {
            coordinator: Some(3),
            ..
        }
    ));
}

#[test]
fn recovery_keeps_agents_and_drops_other_coordinators() {
    let mut cluster = bootstrap();
    cluster.accept(token(Joiner::Coordinator, HOUR_US));
    cluster.accept(join("second", Some("two:7477"), 1));
    let node = node_name("node-7");
    cluster.accept(token(Joiner::Agent { node: node.clone() }, HOUR_US));
    cluster.accept(join("seven", None, 1));
    let recover = |survivor| {
        Command::RecoverCluster(commands::RecoverCluster {
            survivor,
            reason: "fire".to_owned(),
        })
    };
    assert_eq!(cluster.reject(recover(3)), "coordinator 3 does not exist");
    cluster.accept(recover(2));
    let membership = cluster.state.cluster();
    assert_eq!(
        membership.coordinators.keys().copied().collect::<Vec<_>>(),
        [2]
    );
    assert!(!membership.credentials.contains_key("first"));
    assert!(membership.is_credential_of("seven", &CredentialHolder::Agent { node }));
}

#[test]
fn cluster_feature_level_never_decreases() {
    let mut cluster = bootstrap();
    assert_eq!(cluster.state.cluster().feature_level, 1);
    cluster.accept(token(Joiner::Coordinator, HOUR_US));
    let error = cluster.reject(join("second", Some("two:7477"), 0));
    assert_eq!(
        error,
        "this version supports feature level 0, but the cluster is at 1"
    );
    cluster.accept(Command::SetCoordinator(commands::SetCoordinator {
        id: 1,
        address: "one:7478".to_owned(),
        feature_level: 0,
    }));
    assert_eq!(cluster.state.cluster().feature_level, 1);
}

#[test]
fn coordinator_address_requires_host_and_port() {
    let mut cluster = bootstrap();
    for invalid in ["", "one", "one:0", "one:99999", "a b:1", ":7477", "x/y:1"] {
        let command = Command::SetCoordinator(commands::SetCoordinator {
            id: 1,
            address: invalid.to_owned(),
            feature_level: 1,
        });
        assert_eq!(
            cluster.reject(command),
            format!("{invalid:?} is not an address")
        );
    }
    for good in ["10.0.0.1:7477", "[::1]:1", "host.example:65535"] {
        cluster.accept(Command::SetCoordinator(commands::SetCoordinator {
            id: 1,
            address: good.to_owned(),
            feature_level: 1,
        }));
    }
}

#[test]
fn run_ids_and_attempt_epochs_are_not_reused_after_restore_from_backup() {
    let mut world = World::with_nodes(&[("node-1", "2xA100-80G"), ("node-2", "2xA100-80G")]);
    let before = world.submit(gpus(1));
    world.place_on(before, &[("node-1", &[0])]);
    let epoch = world.attempt(before).epoch;
    let restore_us = 1_700_000_000_000_000;
    world.now_us = restore_us;
    world.state.reset_after_restore(restore_us);
    assert!(world.state.violations().is_empty());
    // Neither node has re-registered yet.
    let run = world.submit(gpus(1));
    assert_eq!(run.0, 10_000);
    assert_eq!(world.plan_and_place(), []);
    world.join(describe("node-2", "default", "2xA100-80G"));
    assert_eq!(world.plan_and_place(), [run]);
    let attempt = world.attempt(run);
    assert_eq!(attempt.members[0].node, node_name("node-2"));
    assert!(attempt.epoch.0 >= restore_us && attempt.epoch > epoch);
    // A node that re-registers keeps its running attempts.
    world.join(describe("node-1", "default", "2xA100-80G"));
    assert_eq!(world.attempt(before).epoch, epoch);
    assert!(world.state.nodes()["node-1"].is_ready());
}

#[test]
fn new_epochs_exceed_all_epochs_seen_by_agents() {
    let mut world = World::with_nodes(&[("node-1", "A100-80G")]);
    let advance = |epoch| {
        Command::PassEpoch(commands::PassEpoch {
            epoch: Epoch(epoch),
        })
    };
    world.accept(advance(41));
    assert_eq!(world.state.highest_epoch().0, 41);
    world.accept(advance(7));
    assert_eq!(world.state.highest_epoch().0, 41);
    world.reject(advance(u64::MAX));
}
