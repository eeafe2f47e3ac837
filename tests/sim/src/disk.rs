//! A coordinator's simulated disk, including data loss on a crash.
//!
//! A batch of entries is written atomically, as the log library guarantees. A crash may lose an unsynced hard state,
//! but never synced data.

use coordinator_core::state::State;
use coordinator_replica::{
    Effects, RestoredState, bootstrap_metadata, joining_metadata, read_snapshot,
};
use fastrand::Rng;
use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

/// Persistent Raft state of one simulated coordinator.
#[derive(Debug, Clone)]
pub struct Disk {
    initial_metadata: SnapshotMetadata,
    /// Metadata and encoded bytes of the latest snapshot, if any.
    snapshot: Option<(SnapshotMetadata, Vec<u8>)>,
    entries: Vec<Entry>,
    hard_state: HardState,
    /// Last synced Raft hard state (term, vote and commit index). A crash may revert to it.
    synced_hard_state: HardState,
    in_flight: Option<PendingWrite>,
}

#[derive(Debug, Clone)]
struct PendingWrite {
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    snapshot: Option<(SnapshotMetadata, Vec<u8>)>,
}

impl Disk {
    /// Creates the disk of a coordinator that bootstraps the cluster.
    pub fn founding(voters: &[u64]) -> Self {
        Self::with_metadata(bootstrap_metadata(voters))
    }

    /// Creates the disk of a coordinator that joins an existing cluster.
    pub fn joining() -> Self {
        Self::with_metadata(joining_metadata())
    }

    fn with_metadata(initial_metadata: SnapshotMetadata) -> Self {
        Self {
            initial_metadata,
            snapshot: None,
            entries: Vec::new(),
            hard_state: HardState::default(),
            synced_hard_state: HardState::default(),
            in_flight: None,
        }
    }

    /// Starts a write, which is not durable until `complete_write`.
    pub fn begin_write(&mut self, effects: &Effects) {
        self.in_flight = Some(PendingWrite {
            hard_state: effects.hard_state.clone(),
            entries: effects.entries.clone(),
            snapshot: effects
                .snapshot
                .as_ref()
                .map(|snapshot| (snapshot.get_metadata().clone(), snapshot.data.to_vec())),
        });
    }

    /// Makes the in-flight write durable.
    pub fn complete_write(&mut self) {
        if let Some(write) = self.in_flight.take() {
            self.apply_write(write);
        }
    }

    /// Writes Raft's term, vote and commit index (the hard state) without syncing, so a crash may lose them.
    pub fn write_unsynced(&mut self, hard_state: &HardState) {
        self.hard_state = hard_state.clone();
    }

    /// Simulates a crash: the in-flight write and the unsynced hard state each survive at random.
    pub fn crash(&mut self, random: &mut Rng) {
        if random.bool() {
            self.complete_write();
        } else {
            self.in_flight = None;
        }
        if random.bool() {
            self.hard_state = self.synced_hard_state.clone();
        }
    }

    /// Discards the in-flight write, like a disk that ignores fsync.
    pub fn lose_write(&mut self) {
        self.in_flight = None;
    }

    fn apply_write(&mut self, write: PendingWrite) {
        if let Some((metadata, bytes)) = write.snapshot {
            self.entries.clear();
            self.hard_state.commit = self.hard_state.commit.max(metadata.index);
            self.snapshot = Some((metadata, bytes));
        }
        if let Some(first) = write.entries.first() {
            let first = first.index;
            self.entries.retain(|entry| entry.index < first);
            self.entries.extend(write.entries);
        }
        if let Some(hard_state) = write.hard_state {
            self.hard_state = hard_state;
        }
        self.synced_hard_state = self.hard_state.clone();
    }

    /// Returns a log entry, or `None` if it is missing or compacted.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let first = self.entries.first()?.index;
        self.entries
            .get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    pub fn snapshot_index(&self) -> u64 {
        self.metadata().index
    }

    fn metadata(&self) -> &SnapshotMetadata {
        self.snapshot
            .as_ref()
            .map_or(&self.initial_metadata, |(metadata, _)| metadata)
    }

    /// Saves a locally created snapshot and drops the entries up to `keep_after`.
    pub fn save_snapshot(&mut self, metadata: SnapshotMetadata, bytes: Vec<u8>, keep_after: u64) {
        self.entries.retain(|entry| entry.index > keep_after);
        self.snapshot = Some((metadata, bytes));
    }

    /// Loads the persisted state at start-up. Fails if the snapshot cannot be decoded, which indicates a bug.
    pub fn restore(&self) -> Result<RestoredState, String> {
        let state = match &self.snapshot {
            None => State::default(),
            Some((_, bytes)) => {
                read_snapshot(bytes.as_slice())
                    .map_err(|error| error.to_string())?
                    .1
            }
        };
        let snapshot = self.metadata().clone();
        let entries = self.entries.iter();
        Ok(RestoredState {
            hard_state: self.hard_state.clone(),
            entries: entries
                .filter(|entry| entry.index > snapshot.index)
                .cloned()
                .collect(),
            snapshot,
            state,
        })
    }
}
