//! A member's persistent storage: the Raft log and hard state (in raft-engine), and snapshot files.
//!
//! `log/` belongs to raft-engine, `synced` records the log's synced length (see [`log_files`]), and
//! `snapshots/<index>.snap` is the newest snapshot. A failed fsync terminates the process and is never retried.
//! Corruption in the middle of the log prevents start-up: recover from the other members or from a backup.

mod disk;
mod error;
mod log_files;
mod replay;
mod snapshots;
mod transfer;

pub use disk::{Disk, RealDisk};
pub use error::StoreError;
pub use replay::PastState;
pub use transfer::{IncomingSnapshot, ReceivedSnapshot, open_snapshot};

use coordinator_core::state::State;
use coordinator_replica::{
    Effects, RestoredState, bootstrap_metadata, decode_entry, joining_metadata,
};
use log_files::{LogFiles, SyncMarker};
use raft::eraftpb::{Entry as RaftEntry, EntryType, HardState, SnapshotMetadata};
use raft_engine::{Command, Config, Engine, LogBatch, MessageExt, ReadableSize, RecoveryMode};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Id of the only Raft group. raft-engine requires an id because it supports many groups.
const GROUP: u64 = 1;
const HARD_STATE_KEY: &[u8] = b"hard_state";
/// Size of each log file. Kept small so that disk space is reclaimed soon after a snapshot.
const LOG_FILE_BYTES: u64 = 16 * 1024 * 1024;
const REPLAY_CHUNK_ENTRIES: u64 = 1024;

struct RaftEntries;

impl MessageExt for RaftEntries {
    type Entry = RaftEntry;

    fn index(entry: &Self::Entry) -> u64 {
        entry.index
    }
}

/// How to initialise a member whose data folder is empty.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartMode {
    /// Start a new group with this member as the only voter.
    Bootstrap,
    /// Join an existing group and wait for a snapshot from the leader.
    Join,
}

/// Reads a snapshot file. Fails if it is corrupt or has an unknown version.
pub fn load_snapshot(path: &Path) -> Result<(SnapshotMetadata, State), StoreError> {
    snapshots::load(path)
}

/// Initialises an empty data folder with `state`, and with `voter` as the only voter.
pub fn save_first_snapshot(
    directory: &Path,
    voter: u64,
    metadata: &SnapshotMetadata,
    state: &State,
) -> Result<(), StoreError> {
    let folder = directory.join("snapshots");
    std::fs::create_dir_all(&folder).map_err(|error| StoreError::io(&folder, error))?;
    let mut initial = bootstrap_metadata(&[voter]);
    (initial.index, initial.term) = (metadata.index, metadata.term);
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    snapshots::save(&folder, &initial, state, &disk)?;
    Ok(())
}

/// The Raft store. It has a single writer, and [`Store::snapshotter`] may read concurrently.
pub struct Store {
    directory: PathBuf,
    engine: Arc<Engine<LogFiles>>,
    disk: Arc<dyn Disk>,
    unsaved_hard_state: Option<HardState>,
    last_snapshot_bytes: u64,
    /// A snapshot from the leader that Raft has accepted but that is not installed yet.
    received: Option<PathBuf>,
}

impl Store {
    /// Opens the store, initialising an empty folder according to `mode`.
    pub fn open(
        directory: &Path,
        member: u64,
        mode: StartMode,
        disk: Arc<dyn Disk>,
    ) -> Result<(Self, RestoredState), StoreError> {
        let log_folder = directory.join("log");
        let snapshot_folder = directory.join("snapshots");
        for folder in [&log_folder, &snapshot_folder] {
            std::fs::create_dir_all(folder).map_err(|error| StoreError::io(folder, error))?;
        }
        let damaged = |reason: String| StoreError::Damaged {
            path: directory.display().to_string(),
            reason,
        };
        if snapshots::newest(&snapshot_folder)?.is_none() {
            let has_log = std::fs::read_dir(&log_folder)
                .map_err(|error| StoreError::io(&log_folder, error))?
                .flatten()
                .any(|entry| entry.file_name() != "LOCK");
            if has_log {
                return Err(damaged("found a log but no snapshot".to_owned()));
            }
            snapshots::save(
                &snapshot_folder,
                &match mode {
                    StartMode::Bootstrap => bootstrap_metadata(&[member]),
                    StartMode::Join => joining_metadata(),
                },
                &State::default(),
                &disk,
            )?;
        }
        let Some((snapshot_index, path)) = snapshots::newest(&snapshot_folder)? else {
            return Err(damaged("initial snapshot not found".to_owned()));
        };
        let (snapshot, state) = snapshots::load(&path)?;
        if snapshot.index != snapshot_index {
            return Err(damaged(format!(
                "snapshot {} has log index {}, which does not match its file name",
                path.display(),
                snapshot.index
            )));
        }
        let last_snapshot_bytes = std::fs::metadata(&path).map_or(0, |metadata| metadata.len());

        let mark = SyncMarker::open(&directory.join("synced"), &log_folder).map_err(damaged)?;
        let log_files = Arc::new(LogFiles::new(Arc::clone(&disk), mark));
        let engine =
            Engine::open_with_file_system(engine_config(&log_folder), Arc::clone(&log_files))
                .map_err(|error| damaged(error.to_string()))?;
        log_files.finish_recovery();
        let store = Self {
            directory: directory.to_owned(),
            engine: Arc::new(engine),
            disk,
            unsaved_hard_state: None,
            last_snapshot_bytes,
            received: None,
        };
        // Compact the log now if a crash prevented that after the leader's snapshot was installed.
        if store
            .engine
            .last_index(GROUP)
            .is_some_and(|last| last < snapshot.index)
        {
            store.engine.compact_to(GROUP, snapshot.index + 1);
        }
        let hard_state: HardState = store
            .engine
            .get_message(GROUP, HARD_STATE_KEY)
            .map_err(|error| damaged(format!("hard state: {error}")))?
            .unwrap_or_default();
        let mut entries = Vec::new();
        if let Some(last) = store
            .engine
            .last_index(GROUP)
            .filter(|last| *last > snapshot.index)
        {
            let first = store.engine.first_index(GROUP).unwrap_or(0);
            if first > snapshot.index + 1 {
                return Err(damaged(format!(
                    "the snapshot ends at index {}, but the log starts at {first}",
                    snapshot.index
                )));
            }
            store.read_entries(snapshot.index + 1, last + 1, &mut entries)?;
        }
        snapshots::remove_older(&snapshot_folder, snapshot.index)?;
        snapshots::remove_received(&snapshot_folder)?;
        Ok((
            store,
            RestoredState {
                hard_state,
                snapshot,
                state,
                entries,
            },
        ))
    }

    fn read_entries(
        &self,
        begin: u64,
        end: u64,
        entries: &mut Vec<RaftEntry>,
    ) -> Result<(), StoreError> {
        fetch_entries(&self.engine, &self.directory, begin, end, entries)
    }

    /// Persists effects with at most one fdatasync. [`StoreError::Full`] leaves no partial write and can be retried.
    pub fn persist(&mut self, effects: &Effects) -> Result<(), StoreError> {
        let mut batch = LogBatch::default();
        let hard_state = effects
            .hard_state
            .clone()
            .or_else(|| self.unsaved_hard_state.clone());
        if !effects.must_sync && effects.entries.is_empty() && effects.snapshot.is_none() {
            // Only the commit index changed. Raft can recover it, so defer it to the next write.
            self.unsaved_hard_state = hard_state;
            return Ok(());
        }
        let received = self.received.take_if(|_| effects.snapshot.is_some());
        let log_error = |error| log_error(&self.directory, error);
        if let Some(snapshot) = &effects.snapshot {
            let folder = self.directory.join("snapshots");
            let index = snapshot.get_metadata().index;
            // `received` is `None` when retrying after a full disk, because the first try installed the snapshot.
            if let Some(received) = received {
                snapshots::install(&folder, index, &received)?;
            }
            batch.add_command(
                GROUP,
                Command::Compact {
                    index: snapshot.get_metadata().index + 1,
                },
            );
        }
        if !effects.entries.is_empty() {
            batch
                .add_entries::<RaftEntries>(GROUP, &effects.entries)
                .map_err(log_error)?;
        }
        if let Some(hard_state) = &hard_state {
            batch
                .put_message(GROUP, HARD_STATE_KEY.to_vec(), hard_state)
                .map_err(log_error)?;
        }
        self.engine.write(&mut batch, true).map_err(log_error)?;
        self.unsaved_hard_state = None;
        Ok(())
    }

    /// Stages a received snapshot file for [`Store::persist`] to install.
    pub fn stage_snapshot(&mut self, path: PathBuf) {
        self.received = Some(path);
    }

    /// Returns a handle that creates snapshots on another thread while writes continue.
    pub fn snapshotter(&self) -> Snapshotter {
        Snapshotter {
            directory: self.directory.clone(),
            engine: Arc::clone(&self.engine),
            disk: Arc::clone(&self.disk),
        }
    }

    pub fn last_snapshot_bytes(&self) -> u64 {
        self.last_snapshot_bytes
    }

    /// Records the size of a new snapshot for [`Store::last_snapshot_bytes`].
    pub fn record_snapshot(&mut self, bytes: u64) {
        self.last_snapshot_bytes = bytes;
    }

    /// Returns the free space on the log's file system.
    pub fn free_bytes(&self) -> Result<u64, StoreError> {
        self.disk
            .free_bytes(&self.directory)
            .map_err(|error| StoreError::io(&self.directory, error))
    }
}

/// Creates snapshots in the background by replaying the log onto the previous snapshot, which also exercises recovery.
/// The live state is never copied or locked. The cost is a second state in memory and applying each command twice.
pub struct Snapshotter {
    directory: PathBuf,
    engine: Arc<Engine<LogFiles>>,
    disk: Arc<dyn Disk>,
}

impl Snapshotter {
    /// Saves a snapshot at `metadata`, deletes older ones and compacts the log to `compact_to`. Returns its size.
    pub fn create(&self, metadata: &SnapshotMetadata, compact_to: u64) -> Result<u64, StoreError> {
        let folder = self.directory.join("snapshots");
        let Some((from, path)) = snapshots::newest(&folder)? else {
            return Err(StoreError::Damaged {
                path: self.directory.display().to_string(),
                reason: "base snapshot not found".to_owned(),
            });
        };
        if from >= metadata.index {
            // Skip creating the snapshot, because a newer one has arrived from the leader.
            return Ok(std::fs::metadata(&path).map_or(0, |metadata| metadata.len()));
        }
        let (_, mut state) = snapshots::load(&path)?;
        let mut next = from + 1;
        let mut entries = Vec::new();
        while next <= metadata.index {
            let end = (next + REPLAY_CHUNK_ENTRIES).min(metadata.index + 1);
            entries.clear();
            fetch_entries(&self.engine, &self.directory, next, end, &mut entries)?;
            for entry in &entries {
                if entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty() {
                    let command =
                        decode_entry(&entry.data).map_err(|source| StoreError::Codec {
                            path: format!("log index {}", entry.index),
                            source,
                        })?;
                    state.apply(entry.index, &command);
                }
            }
            next = end;
        }
        let bytes = snapshots::save(&folder, metadata, &state, &self.disk)?;
        drop(state);
        self.engine
            .compact_to(GROUP, compact_to.min(metadata.index) + 1);
        snapshots::remove_older(&folder, metadata.index)?;
        // Delete old log files. The engine first copies entries that are still needed into new files.
        self.engine
            .purge_expired_files()
            .map_err(|error| log_error(&self.directory, error))?;
        Ok(bytes)
    }
}

/// Converts a raft-engine error, distinguishing a full disk because that is not fatal.
fn log_error(directory: &Path, error: raft_engine::Error) -> StoreError {
    let path = directory.join("log");
    match error {
        raft_engine::Error::Io(source) => StoreError::io(&path, source),
        other => StoreError::Log {
            path: path.display().to_string(),
            reason: other.to_string(),
        },
    }
}

fn fetch_entries(
    engine: &Engine<LogFiles>,
    directory: &Path,
    begin: u64,
    end: u64,
    entries: &mut Vec<RaftEntry>,
) -> Result<(), StoreError> {
    engine
        .fetch_entries_to::<RaftEntries>(GROUP, begin, end, None, entries)
        .map_err(|error| StoreError::Damaged {
            path: directory.display().to_string(),
            reason: format!("entries {begin} to {}: {error}", end - 1),
        })?;
    Ok(())
}

fn engine_config(log_folder: &Path) -> Config {
    Config {
        dir: log_folder.display().to_string(),
        // Discard a partially written last record. `LogFiles` rejects any truncation of synced data.
        recovery_mode: RecoveryMode::TolerateTailCorruption,
        recovery_threads: 2,
        target_file_size: ReadableSize(LOG_FILE_BYTES),
        purge_threshold: ReadableSize(2 * LOG_FILE_BYTES),
        // Do not reuse old log files: they would end in stale records instead of zeros.
        enable_log_recycle: false,
        ..Config::default()
    }
}
