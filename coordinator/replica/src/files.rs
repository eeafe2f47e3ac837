//! The replication rules for stored files, shared by the coordinator and the cluster simulator.
//!
//! An upload is acknowledged once a majority of the coordinators has it. Every coordinator then pulls what it lacks, so
//! full replication is one copy on each. Files are immutable, so only their deletion needs consensus (see `garbage`).

use std::collections::{BTreeMap, BTreeSet};

/// The SHA-256 of a file.
pub type FileId = [u8; 32];

/// Returns how many coordinators must store an upload before it is acknowledged.
pub fn write_quorum(coordinators: usize) -> usize {
    coordinators / 2 + 1
}

/// One coordinator's view of which members store which files.
#[derive(Debug, Clone, Default)]
pub struct FileLocations {
    members: BTreeSet<u64>,
    stored: BTreeMap<u64, BTreeSet<FileId>>,
    files: BTreeSet<FileId>,
}

/// How well the stored files are replicated, counting only copies on coordinators that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    pub total: usize,
    /// Number of files that are stored on some coordinators but not on all.
    pub under_replicated: usize,
    pub single_copy: usize,
    /// Number of files that no responding coordinator has.
    pub unavailable: usize,
    /// How many more coordinators can be lost without losing a file.
    pub may_fail: usize,
    /// Number of files that each responding coordinator lacks.
    pub missing: BTreeMap<u64, usize>,
}

/// Why removing a coordinator could lose files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RemovalRisk {
    /// The coordinator has the only reachable copy of this many files.
    LastCopy(usize),
    /// The coordinator is unreachable, and this many files have no reachable copy.
    PossiblyLastCopy(usize),
    /// Neither the coordinator nor a majority of the remaining voters responded.
    Unknown,
}

impl FileLocations {
    /// Builds the view from the files of each responding member (`stored`) and those that should exist (`expected`).
    pub fn new(
        members: BTreeSet<u64>,
        stored: BTreeMap<u64, BTreeSet<FileId>>,
        mut expected: BTreeSet<FileId>,
    ) -> Self {
        expected.extend(stored.values().flatten());
        Self {
            members,
            stored,
            files: expected,
        }
    }

    pub fn files(&self) -> &BTreeSet<FileId> {
        &self.files
    }

    /// Returns the number of files that `member` stores, or `None` if it did not respond.
    pub fn count_on(&self, member: u64) -> Option<usize> {
        self.stored.get(&member).map(BTreeSet::len)
    }

    /// Leaves out files that need no copy on the coordinators.
    pub fn exclude(&mut self, is_excluded: impl Fn(&FileId) -> bool) {
        for files in self.stored.values_mut().chain([&mut self.files]) {
            files.retain(|file| !is_excluded(file));
        }
    }

    fn holders(&self, file: &FileId) -> impl Iterator<Item = u64> {
        let holding = self
            .stored
            .iter()
            .filter(move |(_, files)| files.contains(file));
        holding.map(|(id, _)| *id)
    }

    /// Files without a reachable copy.
    pub fn unavailable(&self) -> impl Iterator<Item = &FileId> {
        self.files
            .iter()
            .filter(|file| self.holders(file).next().is_none())
    }

    /// Lists the files that `member` lacks, with the coordinators that have them. Files with the fewest copies go
    /// first.
    pub fn repairs(&self, member: u64) -> Vec<(FileId, Vec<u64>)> {
        let mut repairs = Vec::new();
        for file in &self.files {
            let mut sources: Vec<u64> = self.holders(file).collect();
            if !sources.is_empty() && !sources.contains(&member) {
                // Pick the first source by file hash, to spread the downloads over the coordinators.
                let first = usize::from(file[0]) % sources.len();
                sources.rotate_left(first);
                repairs.push((*file, sources));
            }
        }
        repairs.sort_by_key(|(_, sources)| sources.len());
        repairs
    }

    pub fn health(&self) -> Health {
        let total = self.files.len();
        let missing = self
            .stored
            .iter()
            .map(|(id, files)| (*id, total - files.len()));
        let mut health = Health {
            total,
            may_fail: self.stored.len().saturating_sub(1),
            missing: missing.collect(),
            ..Health::default()
        };
        let all_responded = self.stored.len() == self.members.len();
        for file in &self.files {
            let copies = self.holders(file).count();
            health.unavailable += usize::from(copies == 0);
            health.single_copy += usize::from(copies == 1);
            health.under_replicated += usize::from((1..self.members.len()).contains(&copies));
            // Files that are already known to be lost do not count toward `may_fail`.
            if copies > 0 || !all_responded {
                health.may_fail = health.may_fail.min(copies.saturating_sub(1));
            }
        }
        health
    }

    /// Checks that removing `member` loses no file. `voters` are the remaining voters.
    pub fn check_removal(&self, member: u64, voters: &[u64]) -> Result<(), RemovalRisk> {
        if let Some(files) = self.stored.get(&member) {
            return match files
                .iter()
                .filter(|file| self.holders(file).count() == 1)
                .count()
            {
                0 => Ok(()),
                files => Err(RemovalRisk::LastCopy(files)),
            };
        }
        let responded = voters.iter().filter(|id| self.stored.contains_key(id));
        if responded.count() < write_quorum(voters.len()) {
            return Err(RemovalRisk::Unknown);
        }
        match self.unavailable().count() {
            0 => Ok(()),
            files => Err(RemovalRisk::PossiblyLastCopy(files)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds a three-member cluster that expects files 1 and 2. Only the members in `stored` respond.
    fn survey(stored: &[&[u8]]) -> FileLocations {
        let ids = |files: &[u8]| {
            files
                .iter()
                .map(|file| [*file; 32])
                .collect::<BTreeSet<_>>()
        };
        let stored = (1..).zip(stored.iter().map(|files| ids(files)));
        FileLocations::new([1, 2, 3].into(), stored.collect(), ids(&[1, 2]))
    }

    #[test]
    fn file_with_fewest_copies_is_repaired_first_and_limits_fault_tolerance() {
        let survey = survey(&[&[1, 2], &[1], &[]]);
        assert_eq!(
            survey.repairs(3),
            [([2; 32], vec![1]), ([1; 32], vec![2, 1])]
        );
        let health = survey.health();
        assert_eq!(
            (health.under_replicated, health.single_copy, health.may_fail),
            (2, 1, 0)
        );
    }

    #[test]
    fn rejects_coordinator_removal_only_if_it_could_lose_a_file() {
        let remove_third = |stored: &[&[u8]]| survey(stored).check_removal(3, &[1, 2]);
        assert_eq!(remove_third(&[&[1], &[2], &[1, 2]]), Ok(()));
        assert_eq!(remove_third(&[&[1], &[2]]), Ok(()));
        assert_eq!(remove_third(&[&[1], &[1], &[1]]), Ok(()), "lost already");
        assert_eq!(
            remove_third(&[&[1], &[1], &[2]]),
            Err(RemovalRisk::LastCopy(1))
        );
        assert_eq!(
            remove_third(&[&[1], &[1]]),
            Err(RemovalRisk::PossiblyLastCopy(1))
        );
        assert_eq!(remove_third(&[&[1, 2]]), Err(RemovalRisk::Unknown));
    }
}
