//! An in-memory copy of the log since the last compaction, so that Raft never waits for a disk read.

use raft::eraftpb::{ConfState, Entry, HardState, Snapshot, SnapshotMetadata};
use raft::{Error, GetEntriesContext, RaftState, Result, Storage, StorageError};
use std::cell::Cell;
use std::collections::VecDeque;

/// The entries after `compacted_index`, and Raft's initial state.
pub(crate) struct MemoryLog {
    initial: RaftState,
    compacted_index: u64,
    compacted_term: u64,
    entries: VecDeque<Entry>,
    staged: Option<Snapshot>,
    snapshot_needed: Cell<bool>,
}

impl MemoryLog {
    pub(crate) fn new(
        hard_state: HardState,
        snapshot: &SnapshotMetadata,
        entries: Vec<Entry>,
    ) -> Self {
        Self {
            initial: RaftState::new(hard_state, snapshot.get_conf_state().clone()),
            compacted_index: snapshot.index,
            compacted_term: snapshot.term,
            entries: entries.into(),
            staged: None,
            snapshot_needed: Cell::new(false),
        }
    }

    fn last(&self) -> u64 {
        self.entries
            .back()
            .map_or(self.compacted_index, |entry| entry.index)
    }

    /// Appends entries, replacing any conflicting suffix.
    pub(crate) fn append(&mut self, entries: &[Entry]) {
        let Some(first) = entries.first() else { return };
        while self
            .entries
            .back()
            .is_some_and(|entry| entry.index >= first.index)
        {
            self.entries.pop_back();
        }
        assert_eq!(self.last() + 1, first.index, "log must be contiguous");
        self.entries.extend(entries.iter().cloned());
    }

    /// Discards entries up to and including `index`.
    pub(crate) fn compact(&mut self, index: u64) {
        while let Some(entry) = self.entries.front() {
            if entry.index > index {
                break;
            }
            self.compacted_index = entry.index;
            self.compacted_term = entry.term;
            self.entries.pop_front();
        }
        if self
            .staged
            .as_ref()
            .is_some_and(|staged| staged.get_metadata().index < self.compacted_index)
        {
            self.staged = None;
        }
    }

    pub(crate) fn restore(&mut self, metadata: &SnapshotMetadata) {
        self.entries.clear();
        self.staged = None;
        self.compacted_index = metadata.index;
        self.compacted_term = metadata.term;
        self.initial.conf_state = metadata.get_conf_state().clone();
    }

    /// Makes a snapshot available for Raft to send to lagging members.
    pub(crate) fn stage(&mut self, snapshot: Snapshot) {
        self.staged = Some(snapshot);
    }

    /// Returns whether Raft has requested an unavailable snapshot since the last call.
    pub(crate) fn take_snapshot_needed(&self) -> bool {
        self.snapshot_needed.take()
    }

    pub(crate) fn conf_state(&self) -> &ConfState {
        &self.initial.conf_state
    }
}

/// Whether `id` is in the membership. A peer rejects any snapshot that does not list it as a member.
fn is_member(conf_state: &ConfState, id: u64) -> bool {
    conf_state.voters.contains(&id) || conf_state.learners.contains(&id)
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> Result<Vec<Entry>> {
        if low <= self.compacted_index {
            return Err(Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(Error::Store(StorageError::Unavailable));
        }
        let from = usize::try_from(low - self.compacted_index - 1).unwrap_or(usize::MAX);
        let count = usize::try_from(high - low).unwrap_or(usize::MAX);
        let mut entries: Vec<Entry> = self
            .entries
            .iter()
            .skip(from)
            .take(count)
            .cloned()
            .collect();
        raft::util::limit_size(&mut entries, max_size.into());
        Ok(entries)
    }

    fn term(&self, index: u64) -> Result<u64> {
        if index == self.compacted_index {
            return Ok(self.compacted_term);
        }
        if index < self.compacted_index {
            return Err(Error::Store(StorageError::Compacted));
        }
        usize::try_from(index - self.compacted_index - 1)
            .ok()
            .and_then(|position| self.entries.get(position))
            .map(|entry| entry.term)
            .ok_or(Error::Store(StorageError::Unavailable))
    }

    fn first_index(&self) -> Result<u64> {
        Ok(self.compacted_index + 1)
    }

    fn last_index(&self) -> Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, to: u64) -> Result<Snapshot> {
        match &self.staged {
            Some(snapshot)
                if snapshot.get_metadata().index >= request_index
                    && is_member(snapshot.get_metadata().get_conf_state(), to) =>
            {
                Ok(snapshot.clone())
            }
            _ => {
                self.snapshot_needed.set(true);
                Err(Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}
