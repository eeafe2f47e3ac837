//! What is left after a loss: backups of the replicated state, looked into or made the beginning of a new
//! cluster, and the log of a coordinator that must go on without a majority.

use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::state::{Event, State};
use coordinator_driver::storage::{
    RealDisk, StartMode, Store, StoreError, load_snapshot, save_first_snapshot,
};
use coordinator_replica::{RestoredState, decode_entry};
use coordinator_services::credentials::member::{Member, MemberError, check_unused};
use raft::eraftpb::{EntryType, SnapshotMetadata};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What a backup holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Summary {
    /// Log index.
    pub index: u64,
    /// Time of the last entry, in microseconds of the Unix epoch.
    pub time_us: u64,
    /// Runs.
    pub runs: usize,
    /// Those that have not ended.
    pub live_runs: usize,
    /// Nodes.
    pub nodes: usize,
    /// Tenants.
    pub tenants: usize,
    /// Tokens of people.
    pub tokens: usize,
    /// Records that had not reached the tracking database.
    pub outbox: usize,
    /// Number of the newest outbox record. A restored database must have no later one.
    pub outbox_sequence: u64,
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file or the folder.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The new cluster.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// There is no majority to go on without.
    #[error("{0}")]
    Rejected(String),
    /// Its folder.
    #[error("{}: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why.
        source: std::io::Error,
    },
}

/// What a coordinator would go on with alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Survivor {
    /// Its id.
    pub id: u64,
    /// Its log ends here. What the others agreed on after it is lost.
    pub last_index: u64,
    /// When the last entry was made, in microseconds of the Unix epoch.
    pub time_us: u64,
    /// Who is given up.
    pub given_up: Vec<u64>,
}

/// What a stopped coordinator holds: its state with the whole log applied, also what it does not know
/// to be agreed on, for nobody is left who would know.
fn load_survivor(data_folder: &Path) -> Result<(Survivor, SnapshotMetadata, State), BackupError> {
    let member = Member::load(data_folder)?.ok_or_else(|| {
        BackupError::Rejected(format!("{} belongs to no cluster", data_folder.display()))
    })?;
    let id = member.info.id;
    let folder = data_folder.join("raft");
    let (store, restored) = Store::open(&folder, id, StartMode::Join, Arc::new(RealDisk))?;
    drop(store);
    let RestoredState {
        mut snapshot,
        mut state,
        entries,
        ..
    } = restored;
    for entry in entries {
        (snapshot.index, snapshot.term) = (entry.index, entry.term);
        if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
            let command = decode_entry(&entry.data).map_err(|source| StoreError::Codec {
                path: format!("log index {}", entry.index),
                source,
            })?;
            state.apply(entry.index, &command);
        }
    }
    let others = state.cluster().coordinators.keys().copied();
    let survivor = Survivor {
        id,
        last_index: snapshot.index,
        time_us: state.time_us(),
        given_up: others.filter(|other| *other != id).collect(),
    };
    Ok((survivor, snapshot, state))
}

/// What [`recover`] would go on with. The coordinator must not run.
///
/// # Errors
///
/// The folder belongs to no cluster, or cannot be read.
pub fn preview_recovery(data_folder: &Path) -> Result<Survivor, BackupError> {
    Ok(load_survivor(data_folder)?.0)
}

/// Lets a stopped coordinator go on alone, with what its own log holds. The log of before stays beside
/// it. That it was done, and why, is in the audit.
///
/// # Errors
///
/// The folder belongs to no cluster, or cannot be written.
pub fn recover(data_folder: &Path, reason: &str) -> Result<Survivor, BackupError> {
    let (survivor, mut metadata, mut state) = load_survivor(data_folder)?;
    metadata.index += 1;
    let entry = Entry {
        stamp_us: state.time_us(),
        actor: "operator".to_owned(),
        idempotency_key: None,
        command: Command::RecoverCluster(commands::RecoverCluster {
            survivor: survivor.id,
            reason: reason.to_owned(),
        }),
    };
    if let Some(Event::Rejected { refusal: rejection }) =
        state.apply(metadata.index, &entry).first()
    {
        return Err(BackupError::Rejected(rejection.message.clone()));
    }
    state.reset_after_restore(coordinator_driver::now_us());
    let (folder, recovered) = (data_folder.join("raft"), data_folder.join("raft.recovered"));
    let archived = data_folder.join(format!("raft.before-{}", metadata.index));
    save_first_snapshot(&recovered, survivor.id, &metadata, &state)?;
    std::fs::rename(&folder, &archived)
        .and_then(|()| std::fs::rename(&recovered, &folder))
        .map_err(|source| BackupError::File {
            path: folder,
            source,
        })?;
    Ok(survivor)
}

/// Reads and checks a backup.
///
/// # Errors
///
/// It is not whole, or of a version that this program does not know.
pub fn inspect(file: &Path) -> Result<Summary, BackupError> {
    let (_, state) = load_snapshot(file)?;
    Ok(Summary {
        index: state.index(),
        time_us: state.time_us(),
        runs: state.runs().len(),
        live_runs: state.live().len(),
        nodes: state.nodes().len(),
        tenants: state.tenants().keys().count(),
        tokens: state.tokens().len(),
        outbox: state.outbox().len(),
        outbox_sequence: state.outbox_sequence(),
    })
}

/// Makes a backup the beginning of a new cluster, with one coordinator and an authority of its own.
/// Without an address the coordinator is standalone.
///
/// # Errors
///
/// The backup cannot be read, or the folder is in use.
pub fn restore(
    file: &Path,
    data_folder: &Path,
    address: Option<&str>,
) -> Result<Summary, BackupError> {
    let summary = inspect(file)?;
    match address {
        Some(address) => drop(Member::bootstrap(data_folder, address)?),
        None => check_unused(data_folder)?,
    }
    let (metadata, mut state) = load_snapshot(file)?;
    // Whoever belonged to the old cluster is certified by another authority.
    state.leave_cluster();
    state.reset_after_restore(coordinator_driver::now_us());
    let folder = data_folder.join("raft");
    save_first_snapshot(&folder, 1, &metadata, &state)?;
    // Opened once, so that what is wrong is said now and not at the first start.
    Store::open(&folder, 1, StartMode::Bootstrap, Arc::new(RealDisk))?;
    Ok(summary)
}
