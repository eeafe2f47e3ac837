//! The disk of one coordinator: what was written, what of it is certain, and what a crash leaves.
//!
//! A batch of entries is written whole or not at all, as the log library promises. A hard state that
//! need not be synced may be forgotten by a crash; everything else that was synced never is.

use coordinator_core::state::State;
use coordinator_replica::{
    Effects, RestoredState, bootstrap_metadata, joining_metadata, read_snapshot,
};
use fastrand::Rng;
use raft::eraftpb::{Entry, HardState, SnapshotMetadata};

/// What one member keeps.
#[derive(Debug, Clone)]
pub struct Disk {
    initial_metadata: SnapshotMetadata,
    /// Metadata and bytes, as `write_snapshot` made them; absent before the first.
    snapshot: Option<(SnapshotMetadata, Vec<u8>)>,
    entries: Vec<Entry>,
    hard_state: HardState,
    /// What a crash may fall back to.
    synced_hard_state: HardState,
    in_flight: Option<PendingWrite>,
}

/// A write that the disk has not confirmed.
#[derive(Debug, Clone)]
struct PendingWrite {
    hard_state: Option<HardState>,
    entries: Vec<Entry>,
    snapshot: Option<(SnapshotMetadata, Vec<u8>)>,
}

impl Disk {
    /// The disk of a founding member.
    pub fn founding(voters: &[u64]) -> Self {
        Self::with_metadata(bootstrap_metadata(voters))
    }

    /// The disk of a member that joins.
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

    /// Begins a write that must be confirmed.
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

    /// The disk has confirmed what was under way.
    pub fn complete_write(&mut self) {
        if let Some(write) = self.in_flight.take() {
            self.apply_write(write);
        }
    }

    /// Keeps a hard state that no sync is owed for.
    pub fn write_unsynced(&mut self, hard_state: &HardState) {
        self.hard_state = hard_state.clone();
    }

    /// What was under way reached the disk or did not, and what was never synced may be gone.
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

    /// Forgets what was under way: a disk that lies about a sync.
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

    /// An entry of the log, unless a snapshot stands for it.
    pub fn entry(&self, index: u64) -> Option<&Entry> {
        let first = self.entries.first()?.index;
        self.entries
            .get(usize::try_from(index.checked_sub(first)?).ok()?)
    }

    /// Index of the newest snapshot.
    pub fn snapshot_index(&self) -> u64 {
        self.metadata().index
    }

    fn metadata(&self) -> &SnapshotMetadata {
        self.snapshot
            .as_ref()
            .map_or(&self.initial_metadata, |(metadata, _)| metadata)
    }

    /// Saves a snapshot of this member's own, and drops the entries up to `keep_after`.
    pub fn save_snapshot(&mut self, metadata: SnapshotMetadata, bytes: Vec<u8>, keep_after: u64) {
        self.entries.retain(|entry| entry.index > keep_after);
        self.snapshot = Some((metadata, bytes));
    }

    /// What a member that starts finds.
    ///
    /// # Errors
    ///
    /// That the snapshot cannot be read: a defect of ours.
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
