//! Compatibility tests: this version must decode the log and snapshot of every release, and replay the log to
//! the same state, because versions are mixed during a rolling upgrade.
//!
//! `released/VERSION.log` contains every command type, and `released/VERSION.snapshot` the
//! resulting state. Generate them once per release and never change them:
//!
//! ```text
//! PLATFORM_WRITE_RELEASE=1 cargo test --package coordinator-replica --test released
//! ```

use coordinator_core::access::Token;
use coordinator_core::budgets::{Budget, BudgetPeriod, BudgetScope};
use coordinator_core::cluster::{JoinToken, Joiner};
use coordinator_core::commands::{self, Command, DeviceUse, Entry, IdleInterval, ParentChange};
use coordinator_core::placement::Preemption;
use coordinator_core::runs::EndKind;
use coordinator_core::state::State;
use coordinator_fixtures::*;
use coordinator_replica::{
    bootstrap_metadata, decode_entry, encode_entry, encode_snapshot, read_snapshot,
};
use coordinator_scheduler::{decisions, plan};
use platform_spec::{RankPhase, Role, UserName};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Number of command types in version 0.1.0.
const COMMANDS: usize = 35;

fn folder() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released")
}

/// Builds a log that contains every command type.
fn history() -> Vec<Entry> {
    let mut world = World::with_nodes(&[("a", "4xA100-80G"), ("b", "4xA100-80G")]);
    settings(&mut world);
    membership(&mut world);
    runs(&mut world);
    nodes(&mut world);
    world.entries
}

fn settings(world: &mut World) {
    world.accept(Command::SetPool(commands::SetPool {
        pool: pool_name("a100"),
        description: Some("for training".to_owned()),
        order: None,
        age_bound_ms: None,
        must_exist: Some(false),
    }));
    for (tenant, parent) in [
        ("research", None),
        ("nlp", Some("research")),
        ("vision", None),
    ] {
        world.accept(Command::CreateTenant(commands::CreateTenant {
            tenant: tenant_name(tenant),
            parent: parent.map(tenant_name),
            weight: Some(2),
        }));
    }
    world.accept(Command::SetTenant(commands::SetTenant {
        tenant: tenant_name("vision"),
        parent: ParentChange::Under(tenant_name("research")),
        weight: None,
    }));
    world.quota("research", 8, None, None);
    world.quota("nlp", 4, Some(8), None);
    for name in ["nlp-month", "gone"] {
        let budget = Budget {
            name: name.to_owned(),
            scope: BudgetScope::Tenant(tenant_name("nlp")),
            amount_micro: 5_000_000_000,
            period: BudgetPeriod::Month,
            warn_at_percent: 80,
            stop: true,
            stop_production: false,
            created_us: 0,
        };
        let budget = Box::new(budget);
        world.accept(Command::SetBudget(commands::SetBudget { budget }));
    }
    let name = "gone".to_owned();
    world.accept(Command::RemoveBudget(commands::RemoveBudget { name }));
    world.set_policy(|_| {});
    let token = Token {
        id: "t1".to_owned(),
        user: UserName::new("ana").expect("valid user name"),
        tenant: tenant_name("nlp"),
        role: Role::Member,
        created_us: world.now_us,
        expires_us: Some(world.now_us + 1),
        revoked: false,
        created_by: None,
        grantor: None,
    };
    let hash = "a hash".to_owned();
    world.accept(Command::CreateToken(commands::CreateToken { hash, token }));
    let id = "t1".to_owned();
    world.accept(Command::RevokeToken(commands::RevokeToken { id }));
}

fn membership(world: &mut World) {
    world.accept(Command::FoundCluster(commands::FoundCluster {
        address: "10.0.0.1:7300".to_owned(),
        feature_level: 1,
        credential: "c1".to_owned(),
    }));
    let agent = Joiner::Agent {
        node: node_name("a"),
    };
    let joiners = [
        (Joiner::Coordinator, Some("10.0.0.2:7300")),
        (Joiner::Coordinator, Some("10.0.0.3:7300")),
        (agent, None),
    ];
    for (number, (joiner, address)) in (2..).zip(joiners) {
        let hash = format!("join {number}");
        let token = JoinToken {
            id: format!("j{number}"),
            joiner,
            expires_us: world.now_us + 60_000_000,
        };
        world.accept(Command::CreateJoinToken(commands::CreateJoinToken {
            hash: hash.clone(),
            token,
        }));
        world.accept(Command::Join(commands::Join {
            hash,
            credential: format!("c{number}"),
            address: address.map(str::to_owned),
            feature_level: 1,
        }));
    }
    world.accept(Command::SetCoordinator(commands::SetCoordinator {
        id: 2,
        address: "10.0.0.2:7400".to_owned(),
        feature_level: 1,
    }));
    world.accept(Command::RemoveCoordinator(commands::RemoveCoordinator {
        id: 3,
    }));
    world.accept(Command::RecoverCluster(commands::RecoverCluster {
        survivor: 1,
        reason: "fire".to_owned(),
    }));
    let node = node_name("a");
    world.accept(Command::RevokeAgent(commands::RevokeAgent { node }));
}

fn runs(world: &mut World) {
    // The quota's owner preempts a borrowing run.
    let borrower = world.submit(gpus(4));
    world.place_on(borrower, &[("a", &[0, 1, 2, 3])]);
    world.report(borrower, 0, RankPhase::Running);
    let uses = vec![DeviceUse {
        run: borrower,
        attempt: 1,
        idle: Some(IdleInterval {
            since_us: world.now_us,
            until_us: world.now_us + 1,
        }),
    }];
    world.accept(Command::NoteUse(commands::NoteUse { uses }));
    world.accept(Command::Justify(commands::Justify {
        run: borrower,
        reason: "it reads its input".to_owned(),
        for_ms: Some(60_000),
    }));
    let other = world.submit(gpus(4));
    world.place_on(other, &[("b", &[0, 1, 2, 3])]);
    let preemptor = world.submit_for("nlp", gpus(4));
    let preemptions = vec![Preemption {
        run: borrower,
        attempt: 1,
        claimant: preemptor,
        moves_to: None,
    }];
    world.accept(Command::Preempt(commands::Preempt { preemptions }));
    world.now_us += 3_600_000_000;
    world.end(borrower, 0, EndKind::Stopped);
    let schedule = plan(&world.state, world.now_us);
    let decisions = decisions::from_plan(&world.state, world.now_us, &schedule, "0.1.0");
    world.accept(Command::KeepDecisions(commands::KeepDecisions {
        decisions,
    }));
    world.cancel(other);
    let array = world.submit_array("0-3%2", spec());
    let reason = Some("no longer wanted".to_owned());
    world.accept(Command::CancelArray(commands::CancelArray {
        array,
        reason,
    }));
    world.accept(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
        through: 3,
    }));
    world.accept(Command::Tick);
}

fn nodes(world: &mut World) {
    for node in ["a", "b"].map(node_name) {
        let reason = "a fan".to_owned();
        world.accept(Command::Cordon(commands::Cordon {
            node: node.clone(),
            reason: reason.clone(),
        }));
        world.accept(Command::Uncordon(commands::Uncordon { node: node.clone() }));
        world.accept(Command::Drain(commands::Drain {
            node: node.clone(),
            reason,
            grace_ms: 0,
        }));
        world.accept(Command::Evict(commands::Evict { node: node.clone() }));
        world.accept(Command::LoseNode(commands::LoseNode {
            node: node.clone(),
            silent_since_us: None,
        }));
        let reason = "it burnt".to_owned();
        world.accept(Command::GiveUp(commands::GiveUp {
            node,
            reason,
            silent_since_us: None,
        }));
    }
}

fn replay(entries: &[Entry]) -> State {
    let mut state = State::default();
    for (index, entry) in (1..).zip(entries) {
        state.apply(index, entry);
    }
    state
}

/// Decodes a sequence of length-prefixed entries.
fn read_log(bytes: &[u8]) -> Vec<Entry> {
    let mut entries = Vec::new();
    let mut rest = bytes;
    while let Some((length, tail)) = rest.split_first_chunk() {
        let (entry, tail) = tail.split_at(u32::from_le_bytes(*length) as usize);
        entries.push(decode_entry(entry).expect("decode released entry"));
        rest = tail;
    }
    entries
}

fn write_release(log: &Path) {
    assert!(!log.exists(), "{} already exists", log.display());
    let entries = history();
    let mut bytes = Vec::new();
    for entry in &entries {
        let entry = encode_entry(entry).unwrap();
        bytes.extend(u32::try_from(entry.len()).unwrap().to_le_bytes());
        bytes.extend(entry);
    }
    fs::write(log, bytes).unwrap();
    let mut metadata = bootstrap_metadata(&[1, 2, 3]);
    metadata.index = entries.len() as u64;
    let snapshot = encode_snapshot(&metadata, &replay(&entries)).unwrap();
    fs::write(log.with_extension("snapshot"), snapshot).unwrap();
}

#[test]
fn replaying_logs_of_released_platform_versions_reproduces_their_snapshots() {
    if std::env::var_os("PLATFORM_WRITE_RELEASE").is_some() {
        write_release(&folder().join(concat!(env!("CARGO_PKG_VERSION"), ".log")));
    }
    let files = fs::read_dir(folder())
        .unwrap()
        .map(|file| file.unwrap().path());
    let logs: Vec<PathBuf> = files
        .filter(|path| path.extension().is_some_and(|extension| extension == "log"))
        .collect();
    assert!(!logs.is_empty());
    for log in logs {
        let release = log.display();
        let entries = read_log(&fs::read(&log).unwrap());
        let actions: BTreeSet<&str> = entries.iter().map(|entry| entry.command.action()).collect();
        assert!(actions.len() >= COMMANDS, "{release} only has {actions:?}");
        let snapshot = fs::read(log.with_extension("snapshot")).unwrap();
        let (metadata, state) = read_snapshot(snapshot.as_slice()).unwrap();
        assert_eq!(metadata.index, entries.len() as u64, "{release}");
        assert_eq!(metadata.get_conf_state().voters, [1, 2, 3], "{release}");
        let replayed = replay(&entries);
        assert_eq!(replayed.digest(), state.digest(), "{release}");
        assert_eq!(replayed, state, "{release}");
    }
}
