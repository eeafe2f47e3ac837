//! Tests of replication, elections, membership changes and snapshots on a scripted network.

use coordinator_core::commands;
use coordinator_core::commands::{Command, Entry};
use coordinator_core::state::State;
use coordinator_replica::{
    Effects, Input, InputError, MembershipChange, Outcome, Replica, ReplicaConfig, RestoredState,
    Role, bootstrap_metadata, decode_entry, encode_entry, encode_snapshot, joining_metadata,
    read_snapshot,
};
use platform_spec::TenantName;
use proptest::prelude::*;
use raft::eraftpb::{HardState, Message, MessageType, Snapshot, SnapshotMetadata};

fn tenant(name: &str) -> TenantName {
    TenantName::new(name).expect("a valid name")
}

fn entry(number: u64) -> Entry {
    Entry {
        stamp_us: number,
        actor: "user:ana".to_owned(),
        idempotency_key: Some(format!("key-{number}")),
        command: Command::CreateTenant(commands::CreateTenant {
            tenant: tenant(&format!("t{number}")),
            parent: None,
            weight: None,
        }),
    }
}

fn bootstrap(id: u64, voters: &[u64]) -> Replica {
    start_replica(id, bootstrap_metadata(voters))
}

fn start_replica(id: u64, snapshot: SnapshotMetadata) -> Replica {
    let mut config = ReplicaConfig::new(id);
    config.pinned_election_ticks = Some(10 + id as usize);
    let restored = RestoredState {
        hard_state: HardState::default(),
        snapshot,
        state: State::default(),
        entries: Vec::new(),
    };
    Replica::new(
        config,
        restored,
        &slog::Logger::root(slog::Discard, slog::o!()),
    )
    .expect("create replica")
}

/// Processes all pending effects and returns the messages and outcomes.
fn pump(replica: &mut Replica) -> (Vec<Message>, Vec<Outcome>) {
    let (mut messages, mut outcomes) = (Vec::new(), Vec::new());
    while let Some(mut effects) = replica.effects() {
        messages.append(&mut effects.early_messages);
        messages.append(&mut effects.messages);
        offer_snapshot_if_needed(replica, &effects);
        outcomes.push(replica.persisted(effects).expect("apply entries"));
    }
    (messages, outcomes)
}

fn offer_snapshot_if_needed(replica: &mut Replica, effects: &Effects) {
    if !effects.snapshot_needed {
        return;
    }
    let metadata = replica.snapshot_metadata();
    let bytes = encode_snapshot(&metadata, &replica.state()).expect("encode");
    let mut snapshot = Snapshot::default();
    snapshot.set_metadata(metadata);
    snapshot.data = bytes.into();
    replica.offer_snapshot(snapshot);
}

/// Delivers a message, decoding snapshots first as the driver does.
fn deliver(replica: &mut Replica, message: Message) {
    let message = Box::new(message);
    let input = if message.get_msg_type() == MessageType::MsgSnapshot {
        let (_, state) = read_snapshot(message.get_snapshot().get_data()).expect("decode");
        Input::Snapshot {
            message,
            state: Box::new(state),
        }
    } else {
        Input::Message(message)
    };
    let _ = replica.input(input);
}

/// Delivers messages between the members for which `up` is true, until none remain.
fn settle(replicas: &mut [Replica], up: impl Fn(u64) -> bool) {
    loop {
        let mut in_flight = Vec::new();
        for (id, replica) in (1..).zip(replicas.iter_mut()) {
            if up(id) {
                in_flight.extend(pump(replica).0);
            }
        }
        if in_flight.is_empty() {
            return;
        }
        for message in in_flight {
            if up(message.to) && up(message.from) {
                deliver(&mut replicas[message.to as usize - 1], message);
            }
        }
    }
}

fn tick(replicas: &mut [Replica], times: usize, up: impl Fn(u64) -> bool + Copy) {
    for _ in 0..times {
        for (id, replica) in (1..).zip(replicas.iter_mut()) {
            if up(id) {
                replica.input(Input::Tick).expect("tick");
            }
        }
        settle(replicas, up);
    }
}

#[test]
fn sole_voter_elects_itself_and_applies_proposals_in_order() {
    let mut replica = bootstrap(1, &[1]);
    assert!(replica.is_sole_voter());
    replica.input(Input::Campaign).expect("start election");
    pump(&mut replica);
    assert_eq!(replica.role(), Role::Leader);

    for number in 0..100 {
        replica
            .input(Input::Propose {
                token: number,
                entry: Box::new(entry(number)),
            })
            .expect("propose on leader");
    }
    let effects = replica.effects().expect("pending effects");
    assert_eq!(effects.entries.len(), 100, "many proposals share one write");
    assert!(effects.must_sync);
    assert!(
        replica.state().tenants().len() < 100,
        "nothing is applied before it is durable"
    );
    let outcome = replica.persisted(effects).expect("apply entries");
    assert!(
        outcome.applied.is_empty(),
        "the commit index moves after the write"
    );
    let (_, outcomes) = pump(&mut replica);
    let tokens: Vec<_> = outcomes
        .iter()
        .flat_map(|outcome| &outcome.applied)
        .filter_map(|a| a.token)
        .collect();
    assert_eq!(tokens, (0..100).collect::<Vec<_>>());
}

#[test]
fn lagging_member_catches_up_from_snapshot() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |_| true);
    assert_eq!(
        replicas[0].role(),
        Role::Leader,
        "the shortest pinned timeout wins"
    );

    let two_up = |id| id != 3;
    for number in 0..50 {
        replicas[0]
            .input(Input::Propose {
                token: number,
                entry: Box::new(entry(number)),
            })
            .expect("propose on leader");
        settle(&mut replicas, two_up);
    }
    let applied = replicas[0].applied_index();
    replicas[0].compact(applied);
    assert_eq!(replicas[0].first_index(), applied + 1);

    tick(&mut replicas, 30, |_| true);
    for replica in &replicas {
        assert_eq!(replica.applied_index(), applied);
        assert_eq!(replica.state().digest(), replicas[0].state().digest());
    }
}

#[test]
fn member_can_start_election_right_after_installing_snapshot() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |id| id != 3);
    for number in 0..50 {
        let entry = Box::new(entry(number));
        let proposed = replicas[0].input(Input::Propose {
            token: number,
            entry,
        });
        proposed.expect("propose on leader");
        settle(&mut replicas, |id| id != 3);
    }
    let applied = replicas[0].applied_index();
    replicas[0].compact(applied);
    // Stop as soon as member 3 has the snapshot, before it receives any further entry.
    while replicas[2].applied_index() < applied {
        tick(&mut replicas, 1, |_| true);
    }
    tick(&mut replicas, 30, |id| id == 3);
    assert_eq!(replicas[2].role(), Role::Follower { leader: None });
    assert_eq!(replicas[2].state().tenants().len(), 51);
}

#[test]
fn partitioned_leader_reports_unknown_outcome_and_drops_uncommitted_proposal() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |_| true);
    replicas[0]
        .input(Input::Propose {
            token: 7,
            entry: Box::new(entry(7)),
        })
        .expect("propose on leader");
    let mut unknown = Vec::new();
    // No peer responds, so check_quorum makes the leader step down.
    for _ in 0..40 {
        let _ = replicas[0].input(Input::Tick);
        unknown.extend(
            pump(&mut replicas[0])
                .1
                .into_iter()
                .flat_map(|outcome| outcome.unknown),
        );
    }
    assert_eq!(unknown, [7]);
    assert!(matches!(replicas[0].role(), Role::Follower { .. }));
    let result = replicas[0].input(Input::Propose {
        token: 8,
        entry: Box::new(entry(8)),
    });
    assert!(matches!(result, Err(InputError::NotLeader { .. })));

    tick(&mut replicas, 40, |id| id != 1);
    let leader = replicas
        .iter()
        .skip(1)
        .position(|replica| replica.role() == Role::Leader)
        .expect("a new leader")
        + 1;
    replicas[leader]
        .input(Input::Propose {
            token: 9,
            entry: Box::new(entry(9)),
        })
        .expect("propose on leader");
    tick(&mut replicas, 40, |_| true);
    for replica in &replicas {
        let state = replica.state();
        assert!(state.tenants().contains_key(&tenant("t9")));
        assert!(!state.tenants().contains_key(&tenant("t7")));
    }
}

fn propose(replica: &mut Replica, number: u64) -> Result<(), InputError> {
    let entry = Box::new(entry(number));
    replica.input(Input::Propose {
        token: number,
        entry,
    })
}

fn change(replicas: &mut [Replica], change: MembershipChange) {
    let token = 99;
    replicas[0]
        .input(Input::ChangeMembership { token, change })
        .expect("change membership");
    tick(replicas, 5, |_| true);
}

#[test]
fn member_can_be_added_promoted_and_removed() {
    let mut replicas = vec![bootstrap(1, &[1]), start_replica(2, joining_metadata())];
    replicas[0].input(Input::Campaign).expect("start election");
    settle(&mut replicas, |_| true);
    propose(&mut replicas[0], 1).expect("propose on leader");
    settle(&mut replicas, |_| true);
    change(&mut replicas, MembershipChange::Add(2));
    propose(&mut replicas[0], 2).expect("propose on leader");
    // Followers learn the commit index from the next heartbeat.
    tick(&mut replicas, 2, |_| true);
    assert_eq!(replicas[1].state().digest(), replicas[0].state().digest());
    let status = replicas[0].status();
    let learner = &status.members[1];
    assert_eq!((learner.id, learner.is_voter), (2, false));
    assert_eq!(learner.matched_index, Some(status.last_index));
    assert!(replicas[0].is_sole_voter());

    change(&mut replicas, MembershipChange::Promote(2));
    assert!(!replicas[0].is_sole_voter());
    replicas[0]
        .input(Input::TransferLeader { to: 2 })
        .expect("transfer leadership");
    settle(&mut replicas, |_| true);
    assert_eq!(replicas[1].role(), Role::Leader);
    replicas[1]
        .input(Input::TransferLeader { to: 1 })
        .expect("transfer leadership");
    settle(&mut replicas, |_| true);
    change(&mut replicas, MembershipChange::Remove(2));
    assert!(replicas[0].is_sole_voter());
    propose(&mut replicas[0], 3).expect("propose as sole voter");
}

#[test]
fn responsive_peer_is_reported_active_at_every_tick() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |_| true);
    let active = |replicas: &[Replica]| -> Vec<Option<bool>> {
        let members = replicas[0].status().members;
        members.iter().map(|member| member.is_active).collect()
    };
    for _ in 0..40 {
        tick(&mut replicas, 1, |_| true);
        assert_eq!(active(&replicas), [Some(true); 3]);
    }
    tick(&mut replicas, 15, |id| id != 3);
    assert_eq!(active(&replicas), [Some(true), Some(true), Some(false)]);
}

#[test]
fn member_in_minority_partition_reports_only_reachable_peers_as_active() {
    let mut replicas: Vec<_> = (1..=5).map(|id| bootstrap(id, &[1, 2, 3, 4, 5])).collect();
    tick(&mut replicas, 15, |_| true);
    tick(&mut replicas, 60, |id| id <= 2);
    for _ in 0..40 {
        tick(&mut replicas, 1, |id| id <= 2);
        for survivor in &replicas[..2] {
            assert_eq!(survivor.role(), Role::Follower { leader: None });
            let active = survivor
                .status()
                .members
                .into_iter()
                .map(|one| one.is_active);
            let active: Vec<_> = active.collect();
            assert_eq!(active, [true, true, false, false, false].map(Some));
        }
    }
}

#[test]
fn leader_exit_triggers_immediate_election() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |_| true);
    assert_eq!(replicas[0].role(), Role::Leader);
    let term = replicas[0].term();
    // A follower going down must not trigger an election.
    replicas[1]
        .input(Input::PeerDown(3))
        .expect("report peer down");
    settle(&mut replicas, |_| true);
    assert_eq!(replicas[1].term(), term);
    replicas[1]
        .input(Input::PeerDown(1))
        .expect("report peer down");
    settle(&mut replicas, |id| id != 1);
    assert_eq!(replicas[1].role(), Role::Leader);
}

#[test]
fn up_to_date_member_starts_election_after_rejecting_candidate_with_older_log() {
    let mut replicas: Vec<_> = (1..=3).map(|id| bootstrap(id, &[1, 2, 3])).collect();
    tick(&mut replicas, 15, |_| true);
    // Only member 3 receives the leader's last entry.
    propose(&mut replicas[0], 1).expect("propose on leader");
    settle(&mut replicas, |id| id != 2);
    replicas[1]
        .input(Input::PeerDown(1))
        .expect("report peer down");
    settle(&mut replicas, |id| id != 1);
    assert_ne!(
        replicas[1].role(),
        Role::Leader,
        "a stale member must not win"
    );
    replicas[2]
        .input(Input::PeerDown(1))
        .expect("report peer down");
    settle(&mut replicas, |id| id != 1);
    assert_eq!(replicas[2].role(), Role::Leader);
}

#[test]
fn joining_member_does_not_elect_itself() {
    let mut learner = start_replica(2, joining_metadata());
    learner.input(Input::PeerDown(1)).expect("report peer down");
    assert_ne!(learner.role(), Role::Leader);
}

#[test]
fn rejects_concurrent_membership_change() {
    let mut replicas = vec![bootstrap(1, &[1]), start_replica(2, joining_metadata())];
    replicas[0].input(Input::Campaign).expect("start election");
    settle(&mut replicas, |_| true);
    let mut request = |token, change| replicas[0].input(Input::ChangeMembership { token, change });
    request(1, MembershipChange::Add(2)).expect("first change");
    let second = request(2, MembershipChange::Add(3));
    assert!(matches!(second, Err(InputError::ChangeInProgress)));
}

#[test]
fn rejects_malformed_peer_messages_without_panicking() {
    let mut replica = bootstrap(1, &[1, 2, 3]);
    let message = |kind| {
        let mut message = Message::default();
        message.set_msg_type(kind);
        (message.from, message.to, message.term) = (2, 1, 5);
        message
    };
    let mut bad_commit = message(MessageType::MsgHeartbeat);
    bad_commit.commit = 1_000_000;
    let mut gap = message(MessageType::MsgAppend);
    let mut late = raft::eraftpb::Entry::default();
    (late.index, late.term) = (9, 5);
    gap.entries.push(late);
    let mut misrouted = message(MessageType::MsgAppend);
    misrouted.to = 3;
    for bad in [
        bad_commit,
        gap,
        misrouted,
        message(MessageType::MsgHup),
        message(MessageType::MsgSnapshot),
        message(MessageType::MsgPropose),
        message(MessageType::MsgReadIndex),
    ] {
        let result = replica.input(Input::Message(Box::new(bad)));
        assert!(matches!(result, Err(InputError::BadMessage(_))));
    }
}

/// An entry in format version 1. It must always decode, and any encoding change needs a new version.
const GOLDEN_ENTRY: &str = "0184a87374616d705f757301a56163746f72a8757365723a616e61af6964656d706f74656e63795f6b6579a56b65792d31a7636f6d6d616e6481ad6372656174655f74656e616e7481a674656e616e74a27431";

#[test]
fn entry_encoding_matches_version_1_golden_bytes() {
    let bytes = encode_entry(&entry(1)).expect("encode");
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    assert_eq!(hex, GOLDEN_ENTRY);
    assert_eq!(decode_entry(&bytes).expect("decode"), entry(1));
}

#[test]
fn rejects_unknown_format_versions() {
    let mut bytes = encode_entry(&entry(1)).expect("encode");
    bytes[0] = 9;
    let error = decode_entry(&bytes).expect_err("bad version").to_string();
    assert!(error.contains("unknown log entry version 9"), "{error}");
    assert!(decode_entry(&[]).is_err());
    let mut bytes = encode_snapshot(&bootstrap_metadata(&[1]), &State::default()).expect("encode");
    assert_eq!(
        &bytes[..5],
        [1, 8, 0, 0, 0],
        "version, then the length of the metadata"
    );
    bytes[0] = 9;
    let error = read_snapshot(&bytes[..])
        .expect_err("bad version")
        .to_string();
    assert!(error.contains("unknown snapshot version 9"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// Invariant I11: restoring a snapshot and applying the log tail equals a full replay.
    #[test]
    fn snapshot_plus_later_entries_gives_same_state_as_replaying_whole_log(numbers in prop::collection::vec(0u64..40, 1..60), cut in 0usize..60) {
        let mut whole = State::default();
        let mut resumed = State::default();
        for (position, number) in numbers.iter().enumerate() {
            let index = position as u64 + 2;
            if position == cut {
                let bytes = encode_snapshot(&bootstrap_metadata(&[1]), &resumed).expect("encode");
                resumed = read_snapshot(&bytes[..]).expect("decode").1;
            }
            let entry = entry(*number);
            let decoded = decode_entry(&encode_entry(&entry).expect("encode")).expect("decode");
            prop_assert_eq!(whole.apply(index, &entry), resumed.apply(index, &decoded));
        }
        prop_assert_eq!(whole.digest(), resumed.digest());
    }
}
