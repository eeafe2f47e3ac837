//! What the replicated state and the database record about stored files, for garbage collection and storage quotas.

use crate::{RunId, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The part of the replicated state that concerns stored files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StorageState {
    /// Files that count as deleted although a copy may remain, with the time of deletion, by SHA-256.
    pub tombstones: BTreeMap<String, u64>,
    pub quota_bytes: BTreeMap<TenantName, u64>,
    /// Whether the state was restored from a backup and no operator has confirmed it since.
    pub is_restored: bool,
    /// When an operator last confirmed that lost records will not come back.
    pub confirmed_us: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StorageChange {
    AddTombstones(Vec<String>),
    /// The files are uploaded again, or all their copies are gone.
    RemoveTombstones(Vec<String>),
    SetQuota {
        tenant: TenantName,
        bytes: Option<u64>,
    },
    ConfirmRecords,
}

impl StorageChange {
    /// Returns the action name for the audit log.
    pub fn action(&self) -> &'static str {
        match self {
            Self::AddTombstones(_) => "storage.erase",
            Self::RemoveTombstones(_) => "storage.remove-tombstones",
            Self::SetQuota { .. } => "storage.quota",
            Self::ConfirmRecords => "storage.accept-lost-records",
        }
    }
}

impl StorageState {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub fn apply(&mut self, change: &StorageChange, now_us: u64) {
        match change {
            StorageChange::AddTombstones(files) => {
                self.tombstones
                    .extend(files.iter().map(|file| (file.clone(), now_us)));
            }
            StorageChange::RemoveTombstones(files) => {
                for file in files {
                    self.tombstones.remove(file);
                }
            }
            StorageChange::SetQuota { tenant, bytes } => {
                self.quota_bytes.remove(tenant);
                self.quota_bytes
                    .extend(bytes.map(|bytes| (tenant.clone(), bytes)));
            }
            StorageChange::ConfirmRecords => {
                (self.is_restored, self.confirmed_us) = (false, now_us)
            }
        }
    }

    /// Suspends collection. Also drops the tombstones, because their files may have been uploaded again since.
    pub fn reset_after_restore(&mut self) {
        self.tombstones.clear();
        self.is_restored = true;
    }
}

/// The recent uses of a file, each of which may be followed by a reference. A time of zero means never.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileUse {
    /// When anybody last uploaded the file, referred to it, or was told that it exists.
    pub used_us: u64,
    /// When an agent last uploaded the file. An upload does not name its run.
    pub uploaded_us: u64,
    /// When an agent last recorded the file for each run.
    pub recorded_us: BTreeMap<RunId, u64>,
}

impl FileUse {
    /// Keeps the later of each time, so that the order in which coordinators save their uses does not matter.
    pub fn merge(&mut self, other: &Self) {
        self.used_us = self.used_us.max(other.used_us);
        self.uploaded_us = self.uploaded_us.max(other.uploaded_us);
        for (run, at_us) in &other.recorded_us {
            let known_us = self.recorded_us.entry(*run).or_default();
            *known_us = (*known_us).max(*at_us);
        }
    }
}
