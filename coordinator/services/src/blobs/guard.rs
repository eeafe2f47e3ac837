//! Orders uploads and lookups against garbage collection. The rules are in `coordinator_replica::garbage`.

use coordinator_core::commands::{ChangeStorage, Command};
use coordinator_driver::{DriverHandle, ProposeError, now_us};
use coordinator_replica::garbage::Uses;
use coordinator_tracking::{BlobError, BlobId, blob_id};
use platform_spec::storage::{FileUse, StorageChange};
use platform_spec::{LEADER, RunId};
use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// Time after which a delete request that got no response is assumed not to reach the bucket any more.
pub(super) const DELETE_LIFETIME: Duration = Duration::from_secs(15);

/// Tracks which files are in use and which are deleted.
pub struct DeletionGuard {
    driver: DriverHandle,
    memory: Mutex<Memory>,
    /// Held to change tombstones, and to delete from the bucket.
    pub(super) changes: tokio::sync::Mutex<()>,
}

pub(super) struct Memory {
    pub uses: Uses,
    /// Files whose latest use is not in the database yet.
    pub unsaved: BTreeSet<BlobId>,
    /// The Raft term in which this coordinator leads, and when it noticed.
    pub term: Option<u64>,
    pub term_started: Instant,
    /// Until when an unanswered delete request, of this leader or the last, may reach the bucket.
    pub deletes_end: Instant,
    latest_us: u64,
}

impl DeletionGuard {
    pub(super) fn new(driver: DriverHandle) -> Self {
        let now = Instant::now();
        let memory = Memory {
            uses: Uses::default(),
            unsaved: BTreeSet::new(),
            term: None,
            term_started: now,
            deletes_end: now,
            latest_us: 0,
        };
        Self {
            driver,
            memory: Mutex::new(memory),
            changes: tokio::sync::Mutex::default(),
        }
    }

    pub(super) fn memory(&self) -> MutexGuard<'_, Memory> {
        let mut memory = self.memory.lock().unwrap_or_else(PoisonError::into_inner);
        let term = *self.driver.watch_leader_term().borrow();
        if memory.term != term {
            memory.term = term;
            memory.term_started = Instant::now();
            // A single coordinator without tombstones knows that no deletion is in flight.
            if self.driver.read(|state| {
                state.cluster().coordinators.len() > 1 || !state.storage().tombstones.is_empty()
            }) {
                memory.deletes_end = memory.term_started + DELETE_LIFETIME;
            }
        }
        memory
    }

    /// Returns a time that always increases and is never behind the log, whatever the wall clock does.
    pub(super) fn now_us(&self) -> u64 {
        let at_least_us = self.driver.read(|state| state.time_us()).max(now_us());
        let mut memory = self.memory();
        memory.latest_us = at_least_us.max(memory.latest_us + 1);
        memory.latest_us
    }

    pub fn is_deleted(&self, sha256: &str) -> bool {
        self.driver
            .read(|state| state.storage().tombstones.contains_key(sha256))
    }

    pub(super) fn deleted(&self) -> BTreeSet<BlobId> {
        self.driver.read(|state| {
            state
                .storage()
                .tombstones
                .keys()
                .filter_map(|sha256| blob_id(sha256))
                .collect()
        })
    }

    /// Protects a file for the grace period. Call it before writing a reference. Returns false if the file is deleted.
    pub fn protect(&self, sha256: &str) -> bool {
        self.note(sha256, |_| {})
    }

    /// Protects a file that an agent has uploaded, until its record arrives.
    pub fn protect_until_recorded(&self, sha256: &str) {
        self.note(sha256, |used| used.uploaded_us = used.used_us);
    }

    /// Protects a file until the run's current attempt has sent all its records. Returns false if it is deleted.
    pub(super) fn protect_for_run(&self, sha256: &str, run: RunId) -> bool {
        self.note(sha256, |used| {
            used.recorded_us = [(run, used.used_us)].into()
        })
    }

    fn note(&self, sha256: &str, describe: impl FnOnce(&mut FileUse)) -> bool {
        let Some(file) = blob_id(sha256) else {
            // The store rejects the name.
            return true;
        };
        let mut used = FileUse {
            used_us: self.now_us(),
            ..FileUse::default()
        };
        describe(&mut used);
        let mut memory = self.memory();
        memory.unsaved.insert(file);
        let is_in_time = memory.uses.note(file, &used);
        drop(memory);
        is_in_time && !self.is_deleted(sha256)
    }

    /// Protects a file that is about to be written, and removes its tombstone if it has one.
    pub async fn allow_upload(&self, sha256: &str) -> Result<(), BlobError> {
        while !self.protect(sha256) {
            let changing = self.changes.lock().await;
            let deletes_end = self.memory().deletes_end;
            if deletes_end > Instant::now()
                && self.driver.read(|state| state.cluster().bucket.is_some())
            {
                drop(changing);
                sleep_until(deletes_end).await;
                continue;
            }
            let change = StorageChange::RemoveTombstones(vec![sha256.to_owned()]);
            let removed = Box::pin(self.commit(LEADER, change)).await;
            removed.map_err(|error| BlobError::Unavailable(error.to_string()))?;
        }
        Ok(())
    }

    /// Commits a change. The caller must hold `changes`.
    pub(super) async fn commit(
        &self,
        actor: &str,
        change: StorageChange,
    ) -> Result<(), ProposeError> {
        let command = Command::ChangeStorage(ChangeStorage(change));
        self.driver.propose(actor.to_owned(), None, command).await?;
        self.memory().uses.clear_condemned();
        Ok(())
    }
}
