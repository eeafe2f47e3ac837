//! The rules of garbage collection, shared by the coordinator and the cluster simulator.
//!
//! The leader scans all records for references, and commits a tombstone for each file that has none. Copies are deleted
//! only under a tombstone. What could go wrong, and what prevents it:
//!
//! 1. A reference is written after the scan. Its writer has uploaded or looked up the file before, and such a use
//!    protects the file for a grace period. [`Uses`] orders each use before or after the decision to delete.
//! 2. An agent refers to a file weeks after the upload, because it was cut off, or because it uploads each content once
//!    per attempt. So its uploads are protected until the attempt has sent all its records.
//! 3. A deleted file is uploaded again. The upload first commits the removal of the tombstone.
//! 4. A deposed leader goes on collecting. It cannot commit tombstones, and a coordinator deletes only by its own state.
//! 5. A new leader does not know the last uses that the old one saw. It waits before it scans.
//! 6. A coordinator is down. The tombstone stays until its copy is gone too, and repair skips files that have one.
//! 7. The records are incomplete, so that needed files look unreferenced. See [`Records::check`].

use crate::files::FileId;
use platform_spec::RunId;
use platform_spec::storage::{FileUse, StorageState};
use std::collections::{BTreeMap, BTreeSet};

/// Why a file without references is not deleted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Protection {
    /// The file was written or used within the grace period.
    Recent,
    /// An unfinished attempt of this run has recorded the file, and may do so again without an upload.
    Run(RunId),
    /// An agent may have uploaded the file, and its record may still arrive.
    AwaitingRecord,
}

/// Decides which unreferenced files may still get a reference. Build it before the scan for references.
#[derive(Debug, Clone, Default)]
pub struct Horizon {
    /// Start of the grace period.
    cutoff_us: u64,
    open_runs: BTreeMap<RunId, u64>,
    oldest_open_us: Option<u64>,
    /// Start of the oldest open attempt whose uploads an earlier release received, without noting them.
    pub untracked_since_us: Option<u64>,
}

impl Horizon {
    /// `open_runs` has, for each run, the start of its oldest attempt that may still send records.
    pub fn new(cutoff_us: u64, open_runs: BTreeMap<RunId, u64>) -> Self {
        Self {
            cutoff_us,
            oldest_open_us: open_runs.values().copied().min(),
            open_runs,
            untracked_since_us: None,
        }
    }

    pub fn protection(&self, written_us: u64, used: &FileUse) -> Option<Protection> {
        let is_since =
            |at_us: u64, start_us: Option<u64>| start_us.is_some_and(|start_us| at_us >= start_us);
        let mut recorded = used.recorded_us.iter();
        if let Some((run, _)) =
            recorded.find(|(run, at_us)| is_since(**at_us, self.open_runs.get(*run).copied()))
        {
            return Some(Protection::Run(*run));
        }
        let is_unrecorded = used
            .recorded_us
            .values()
            .all(|at_us| *at_us < used.uploaded_us);
        if is_unrecorded && is_since(used.uploaded_us, self.oldest_open_us)
            || is_since(written_us, self.untracked_since_us)
        {
            return Some(Protection::AwaitingRecord);
        }
        (written_us.max(used.used_us) >= self.cutoff_us).then_some(Protection::Recent)
    }
}

/// The leader's knowledge of which files are in use, and which it is about to delete.
#[derive(Debug, Default)]
pub struct Uses {
    files: BTreeMap<FileId, FileUse>,
    /// Files whose tombstones are proposed, but not known to be applied.
    condemned: BTreeSet<FileId>,
}

impl Uses {
    /// Notes a use. Returns false if it comes too late, in which case the file must be treated as missing.
    pub fn note(&mut self, file: FileId, used: &FileUse) -> bool {
        self.files.entry(file).or_default().merge(used);
        !self.condemned.contains(&file)
    }

    pub fn get(&self, file: &FileId) -> FileUse {
        self.files.get(file).cloned().unwrap_or_default()
    }

    /// Decides to delete an unreferenced file, unless it is protected.
    pub fn condemn(
        &mut self,
        file: FileId,
        written_us: u64,
        horizon: &Horizon,
    ) -> Result<(), Protection> {
        if let Some(protection) = horizon.protection(written_us, &self.get(&file)) {
            return Err(protection);
        }
        self.condemned.insert(file);
        Ok(())
    }

    /// Call this once the state shows the outcome of all proposed tombstones.
    pub fn clear_condemned(&mut self) {
        self.condemned.clear();
    }

    /// Forgets the uses that protect nothing any more, and returns their files.
    pub fn expire(&mut self, horizon: &Horizon) -> Vec<FileId> {
        let expired = self
            .files
            .extract_if(.., |_, used| horizon.protection(0, used).is_none());
        expired.map(|(file, _)| file).collect()
    }
}

/// What is known about the completeness of the database.
#[derive(Debug, Clone, Copy, Default)]
pub struct Records {
    /// Whether other coordinators have databases of their own.
    pub is_split: bool,
    /// Whether the database has ledger or audit records that this state never produced.
    pub is_ahead: bool,
    /// End of the last period whose ledger and audit records went to another database.
    pub missing_until_us: Option<u64>,
}

/// Why a scan may miss references.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Incomplete {
    #[error(
        "the coordinators share no database, so the leader does not know all references to files"
    )]
    Split,
    #[error("the database is newer than the cluster's state, or belongs to another installation")]
    Ahead,
    #[error(
        "the database lacks part of the cluster's history, and the missing records may refer to files"
    )]
    Missing,
    #[error("the cluster was restored from a backup, and a newer backup may refer to more files")]
    Restored,
    #[error("the bucket has files that are older than this installation")]
    Inherited,
}

impl Records {
    /// Checks that the database has all references, apart from those whose loss an operator has accepted.
    pub fn check(&self, storage: &StorageState) -> Result<(), Incomplete> {
        if self.is_split {
            Err(Incomplete::Split)
        } else if self.is_ahead {
            Err(Incomplete::Ahead)
        } else if self.missing_until_us > Some(storage.confirmed_us) {
            Err(Incomplete::Missing)
        } else {
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_protected_while_a_reference_may_follow() {
        use Protection::{AwaitingRecord, Recent, Run};
        let mut horizon = Horizon::new(100, [(RunId(1), 50)].into());
        for (written_us, used_us, uploaded_us, recorded, expected) in [
            (99, 99, 0, None, None),
            (100, 0, 0, None, Some(Recent)),
            (1, 100, 0, None, Some(Recent)),
            (1, 60, 60, None, Some(AwaitingRecord)),
            (1, 40, 40, None, None),
            (1, 61, 60, Some((1, 61)), Some(Run(RunId(1)))),
            // Recorded by an earlier attempt, and by a run that has finished.
            (1, 41, 40, Some((1, 41)), None),
            (1, 61, 60, Some((2, 61)), None),
            (1, 70, 70, Some((2, 61)), Some(AwaitingRecord)),
        ] {
            let recorded_us = recorded
                .into_iter()
                .map(|(run, at_us)| (RunId(run), at_us))
                .collect();
            let used = FileUse {
                used_us,
                uploaded_us,
                recorded_us,
            };
            assert_eq!(horizon.protection(written_us, &used), expected, "{used:?}");
        }
        horizon.untracked_since_us = Some(50);
        assert_eq!(
            horizon.protection(60, &FileUse::default()),
            Some(AwaitingRecord)
        );
    }

    #[test]
    fn use_either_protects_the_file_or_is_refused() {
        let (mut uses, horizon) = (Uses::default(), Horizon::new(100, BTreeMap::new()));
        let used = FileUse {
            used_us: 101,
            ..FileUse::default()
        };
        assert!(uses.note([1; 32], &used));
        assert_eq!(uses.condemn([1; 32], 0, &horizon), Err(Protection::Recent));
        assert_eq!(uses.condemn([2; 32], 0, &horizon), Ok(()));
        assert!(!uses.note([2; 32], &used));
        assert!(uses.expire(&horizon).is_empty());
        assert_eq!(uses.expire(&Horizon::new(102, BTreeMap::new())).len(), 2);
    }

    #[test]
    fn confirmation_covers_only_earlier_losses() {
        let storage = StorageState {
            confirmed_us: 10,
            ..StorageState::default()
        };
        let until = |until_us| Records {
            missing_until_us: Some(until_us),
            ..Records::default()
        };
        assert_eq!(until(10).check(&storage), Ok(()));
        assert_eq!(until(11).check(&storage), Err(Incomplete::Missing));
        assert_eq!(
            Records {
                is_split: true,
                ..until(1)
            }
            .check(&storage),
            Err(Incomplete::Split)
        );
    }
}
