//! Reconstructs a past state from the newest snapshot and the log, to show what a decision was based on.

use super::{REPLAY_CHUNK_ENTRIES, Snapshotter, StoreError, fetch_entries, snapshots};
use coordinator_core::commands::Entry;
use coordinator_core::state::State;
use coordinator_replica::decode_entry;
use raft::eraftpb::EntryType;

/// The result of reconstructing the state at a past log index.
pub enum PastState {
    Available {
        state: Box<State>,
        /// The next entry of the log, if it is a command.
        next: Option<Box<Entry>>,
    },
    /// The index precedes the newest snapshot.
    Compacted {
        /// The oldest index that is still available.
        first_index: u64,
    },
}

impl Snapshotter {
    /// Returns the state at an applied `index`. Fails on I/O errors, or if the snapshot is replaced concurrently.
    pub fn state_at(&self, index: u64) -> Result<PastState, StoreError> {
        let folder = self.directory.join("snapshots");
        let Some((first_index, path)) = snapshots::newest(&folder)? else {
            return Ok(PastState::Compacted { first_index: 0 });
        };
        if index < first_index {
            return Ok(PastState::Compacted { first_index });
        }
        let (_, mut state) = snapshots::load(&path)?;
        let last = self.engine.last_index(super::GROUP).unwrap_or(index);
        let mut begin = first_index + 1;
        let mut entries = Vec::new();
        // Also read the entry after `index`, if there is one.
        while begin <= (index + 1).min(last) {
            let end = (begin + REPLAY_CHUNK_ENTRIES).min((index + 1).min(last) + 1);
            entries.clear();
            fetch_entries(&self.engine, &self.directory, begin, end, &mut entries)?;
            for entry in &entries {
                if entry.get_entry_type() != EntryType::EntryNormal || entry.data.is_empty() {
                    continue;
                }
                let command = decode_entry(&entry.data).map_err(|source| StoreError::Codec {
                    path: format!("log index {}", entry.index),
                    source,
                })?;
                if entry.index > index {
                    let state = Box::new(state);
                    let next = Some(Box::new(command));
                    return Ok(PastState::Available { state, next });
                }
                state.apply(entry.index, &command);
            }
            begin = end;
        }
        Ok(PastState::Available {
            state: Box::new(state),
            next: None,
        })
    }
}
