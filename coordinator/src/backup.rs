//! Disaster recovery: inspects and restores state backups, and recovers a coordinator that has lost quorum.

use coordinator_core::commands::{self, Command, Entry};
use coordinator_core::state::{Event, State};
use coordinator_driver::storage::{
    RealDisk, StartMode, Store, StoreError, load_snapshot, save_first_snapshot,
};
use coordinator_replica::{RestoredState, decode_entry};
use coordinator_services::credentials::member::{Member, MemberError, check_unused};
use coordinator_services::credentials::secrets::random_hex;
use platform_spec::{BucketRecord, BucketUrl};
use raft::eraftpb::{EntryType, SnapshotMetadata};
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::sync::Arc;

#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Summary {
    pub index: u64,
    /// Time of the last entry, in microseconds of the Unix epoch.
    pub time_us: u64,
    pub runs: usize,
    pub live_runs: usize,
    pub nodes: usize,
    pub tenants: usize,
    pub tokens: usize,
    /// Records that had not reached the tracking database.
    pub outbox: usize,
    /// Sequence number of the newest outbox record. A database restored with this backup must have no later record.
    pub outbox_sequence: u64,
    /// The bucket in which the installation stored its files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketUrl>,
}

/// Where the files of a restored installation are.
#[derive(Debug, Clone)]
pub enum RestoredFiles {
    /// In the data folder. If a bucket is given, the coordinator moves them there.
    OnDisk(Option<BucketUrl>),
    InBucket(BucketUrl),
}

impl RestoredFiles {
    /// Uses a new installation id, so that a trial restore cannot change the bucket of the original installation.
    fn into_record(self) -> Result<Option<BucketRecord>, BackupError> {
        let owner = random_hex::<16>().map_err(|error| BackupError::Rejected(error.to_string()))?;
        let (url, is_in_use) = match self {
            Self::OnDisk(url) => (url, false),
            Self::InBucket(url) => (Some(url), true),
        };
        Ok(url.map(|url| BucketRecord {
            url,
            owner,
            previous_owner: None,
            is_in_use,
        }))
    }
}

/// Errors from inspecting or restoring a backup, or from quorum recovery.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// Reading or writing the snapshot or log failed.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Loading or creating the cluster membership failed.
    #[error(transparent)]
    Member(#[from] MemberError),
    /// Recovery does not apply, for example to a standalone coordinator.
    #[error("{0}")]
    Rejected(String),
    /// Replacing the Raft folder failed.
    #[error("{}: {source}", path.display())]
    File {
        path: PathBuf,
        source: std::io::Error,
    },
}

/// State that a coordinator would recover as the only cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Survivor {
    pub id: u64,
    /// Last local log index. Later entries committed by other members are lost.
    pub last_index: u64,
    /// When the last entry was made, in microseconds of the Unix epoch.
    pub time_us: u64,
    /// Ids of the coordinators that recovery removes.
    pub given_up: Vec<u64>,
}

/// Applies a stopped coordinator's entire log, including uncommitted entries, which no peer is left to confirm.
fn load_survivor(data_folder: &Path) -> Result<(Survivor, SnapshotMetadata, State), BackupError> {
    let member = Member::load(data_folder)?.ok_or_else(|| {
        BackupError::Rejected(format!(
            "{} does not belong to a cluster",
            data_folder.display()
        ))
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

/// Previews [`recover`]. The coordinator must be stopped, and its folder must belong to a cluster.
pub fn preview_recovery(data_folder: &Path) -> Result<Survivor, BackupError> {
    Ok(load_survivor(data_folder)?.0)
}

/// Turns a stopped cluster member into a single-member cluster, using its local log. Keeps the old log in
/// `raft.before-*`, and records the recovery and `reason` in the audit log.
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

/// Verifies and summarizes a backup. Fails if it is corrupt or has an unsupported version.
pub fn inspect(file: &Path) -> Result<Summary, BackupError> {
    let (_, state) = load_snapshot(file)?;
    let bucket = state.cluster().bucket.clone();
    Ok(Summary {
        index: state.index(),
        time_us: state.time_us(),
        runs: state.runs().len() + state.archived_count() as usize,
        live_runs: state.live().len(),
        nodes: state.nodes().len(),
        tenants: state.tenants().keys().count(),
        tokens: state.tokens().len(),
        outbox: state.outbox().len(),
        outbox_sequence: state.outbox_sequence(),
        bucket: bucket.filter(|one| one.is_in_use).map(|one| one.url),
    })
}

/// Restores a backup as a single-member cluster with a new CA, or as a standalone coordinator if `address` is `None`.
/// Fails if the backup is unreadable or the folder is in use.
pub fn restore(
    file: &Path,
    data_folder: &Path,
    address: Option<&str>,
    files: RestoredFiles,
) -> Result<Summary, BackupError> {
    let summary = inspect(file)?;
    match address {
        Some(address) => drop(Member::bootstrap(data_folder, address)?),
        None => check_unused(data_folder)?,
    }
    let (metadata, mut state) = load_snapshot(file)?;
    // Forget the old cluster's members, because their certificates come from a different CA.
    state.leave_cluster();
    state.restore_bucket(files.into_record()?);
    state.reset_after_restore(coordinator_driver::now_us());
    let folder = data_folder.join("raft");
    save_first_snapshot(&folder, 1, &metadata, &state)?;
    // Open the store once, to report errors now instead of at the first start.
    Store::open(&folder, 1, StartMode::Bootstrap, Arc::new(RealDisk))?;
    Ok(summary)
}
