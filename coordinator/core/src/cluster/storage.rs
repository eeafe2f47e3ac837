//! Tombstones of deleted files, and storage quotas.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::OPERATIONS_LEVEL;
use platform_spec::storage::{StorageChange, StorageState};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeStorage(pub StorageChange);

impl CommandHandler for ChangeStorage {
    fn feature_level(&self) -> u32 {
        OPERATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        if let StorageChange::SetQuota { tenant, .. } = &self.0 {
            state.admission_context(tenant)?;
        }
        state.storage.apply(&self.0, state.time_us);
        Ok(vec![Event::ClusterChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        match &self.0 {
            StorageChange::SetQuota { tenant, .. } => tenant.to_string(),
            _ => "files".to_owned(),
        }
    }

    fn record(&self, _state: &State) -> Record {
        match &self.0 {
            StorageChange::AddTombstones(files) => Record::default().with("files", &files.len()),
            StorageChange::SetQuota { bytes, .. } => Record::default().with("bytes", bytes),
            _ => Record::default(),
        }
    }
}

impl State {
    pub fn storage(&self) -> &StorageState {
        &self.storage
    }

    /// Drops the parts of a copy that may name a file without needing it.
    pub fn into_file_referrers(mut self) -> Self {
        self.storage.tombstones.clear();
        self.outbox.clear();
        self.answered.clear();
        self.answered_order.clear();
        self
    }
}
