//! Decides whether a new backup continues an earlier one, and so may replace it.
//!
//! The audit log is the evidence. Its hash chain identifies an installation and its history, no deletion shortens it,
//! a restore continues it, and every backup has it. Counts of runs or rows would also drop after an ordinary purge.

use coordinator_driver::storage::{StoreError, load_snapshot};
use coordinator_tracking::{TrackingError, visit_audit_hashes};
use platform_spec::OutboxBody;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::io::BufRead;
use std::path::Path;

/// Fingerprints of the audit entries in a backup, by entry number.
#[derive(Debug, Default)]
pub struct History {
    /// The last exported entry, and those that wait for export.
    state: BTreeMap<u64, u64>,
    database: BTreeMap<u64, u64>,
}

/// The store that lacks part of an earlier backup's history.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    State,
    Database,
}

/// Shortens a hash, because an audit log can have millions of entries.
fn fingerprint(hash: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(hash.as_bytes());
    hasher.finish()
}

impl History {
    pub fn read_snapshot(&mut self, file: &Path) -> Result<(), StoreError> {
        let (_, state) = load_snapshot(file)?;
        let (exported, hash) = state.audit_head_through(0);
        if exported > 0 {
            self.state.insert(exported, fingerprint(hash));
        }

        for record in state.outbox() {
            if let OutboxBody::Audit(entry) = &record.body {
                self.state.insert(entry.sequence, fingerprint(&entry.hash));
            }
        }
        Ok(())
    }

    pub fn read_dump(&mut self, dump: &mut dyn BufRead) -> Result<(), TrackingError> {
        visit_audit_hashes(dump, &mut |number, hash| {
            self.database.insert(number, fingerprint(hash));
        })
    }

    /// Returns what would be lost if this backup replaced `earlier`.
    pub fn loss_since(&self, earlier: &Self) -> Option<Loss> {
        // A dump is taken after its snapshot. Its later entries do not count, because a restore drops them.
        let (end, hash) = earlier
            .state
            .last_key_value()
            .or(earlier.database.last_key_value())?;
        let found = self.state.get(end).or(self.database.get(end));
        let is_behind = self.state.range(end..).next().is_none();
        if is_behind || found.is_some_and(|found| found != hash) {
            return Some(Loss::State);
        }

        let is_stored = |(number, hash)| self.database.get(number) == Some(hash);
        let is_related = found.is_some() || earlier.database.range(..=end).next().is_some();
        let is_complete = is_related && earlier.database.range(..=end).all(is_stored);
        (!is_complete).then_some(Loss::Database)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses `STATE/DATABASE`, where each letter is an entry and each dot a missing one.
    fn history(text: &str) -> History {
        let entries = |text: &str| {
            (1..)
                .zip(text.bytes())
                .filter(|(_, hash)| *hash != b'.')
                .map(|(number, hash)| (number, u64::from(hash)))
                .collect()
        };
        let (state, database) = text.split_once('/').unwrap();
        History {
            state: entries(state),
            database: entries(database),
        }
    }

    #[test]
    fn only_a_continuation_loses_nothing() {
        let state = Some(Loss::State);
        let database = Some(Loss::Database);
        for (case, earlier, later, loss) in [
            ("unchanged", "..c/abc", "..c/abc", None),
            ("continued", ".bc/ab", "...d/abcd", None),
            ("restored", ".b/abc", "..x/abx", None),
            ("old gap", "..c/a.c", "...d/a.cd", None),
            ("damaged snapshot", "/abc", "...d/abcd", None),
            ("empty platform", "..c/abc", "x/x", state),
            ("larger platform", ".b/ab", "..z/xyz", state),
            ("lost state", ".b/ab", "xyz/ab", state),
            ("older restore", "..c/abc", "...y/abxy", state),
            ("lost database", "..c/abc", "..c/", database),
            ("refilled database", ".b/ab", "....e/..cde", database),
            ("outdated database", "..c/abc", "..cd/ab", database),
            ("damaged dump", "..c/", "...d/...d", database),
        ] {
            assert_eq!(history(later).loss_since(&history(earlier)), loss, "{case}");
        }
    }
}
