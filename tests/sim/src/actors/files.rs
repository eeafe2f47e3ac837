//! File replication: uploads, corruption, repair, and an operator who replaces coordinators as early as allowed.
//!
//! Decisions are made by `coordinator_replica::files`. Invariant I14: an acknowledged file always has a copy, and has
//! one on every coordinator once the faults have healed.

use crate::Defect;
use crate::network::Endpoint;
use crate::world::World;
use coordinator_replica::files::{FileId, FileLocations, write_quorum};

const STEP_US: u64 = 250_000;
/// Added to a step when nothing is left to repair or collect, because surveys are expensive.
const IDLE_US: u64 = 5_000_000;
/// Files copied per repair step. Kept low, so that faults and coordinator replacements interrupt the repair.
const COPIES_PER_STEP: usize = 2;

impl World {
    pub fn step_files(&mut self) {
        if self.now_us < self.files.next_step_us {
            return;
        }
        self.files.next_step_us = self.now_us + STEP_US;
        if self.has_healed && self.is_garbage_collected() && self.are_files_replicated() {
            self.files.next_step_us += IDLE_US;
        }

        let m = self.files.random.usize(..self.members.len());
        self.repair(m);
        self.step_garbage();
        if !self.has_healed {
            match self.files.random.u8(..10) {
                0..3 => self.upload(),
                3 => self.damage_copy(m),
                4 if self.files.replaces_coordinators => self.try_replacement(m),
                _ => {}
            }
        }
        if self
            .files
            .acknowledged
            .iter()
            .any(|file| self.copies(file) == 0)
        {
            self.oracle
                .record_violation(self.now_us, "I14", "an acknowledged file has no copy");
        }
    }

    pub fn are_files_replicated(&self) -> bool {
        self.files
            .acknowledged
            .iter()
            .all(|file| self.copies(file) == self.members.len())
    }

    /// Whether `platform cluster status` says that the files survive the loss of any coordinator.
    pub fn files_tolerate_member_loss(&self) -> bool {
        self.responding_leader()
            .is_some_and(|leader| self.survey(leader).health().may_fail > 0)
    }

    fn copies(&self, file: &FileId) -> usize {
        self.members
            .iter()
            .filter(|member| member.files.contains(file))
            .count()
    }

    pub(super) fn responds(&self, m: usize) -> bool {
        let stopped = self.paused.get(&Endpoint::Member(m));
        self.members[m].running.is_some() && stopped.is_none_or(|until_us| *until_us <= self.now_us)
    }

    fn responding_leader(&self) -> Option<usize> {
        (0..self.members.len()).find(|m| self.members[*m].is_leader() && self.responds(*m))
    }

    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let (one, other) = (Endpoint::Member(from), Endpoint::Member(to));
        self.responds(to)
            && (from == to || self.network.is_open(one, other) && self.network.is_open(other, one))
    }

    /// Collects the file lists of reachable coordinators. Treats every acknowledged file as referenced by the database.
    fn survey(&self, from: usize) -> FileLocations {
        let reached = self
            .members
            .iter()
            .enumerate()
            .filter(|(to, _)| self.reaches(from, *to));
        let stored = reached.map(|(_, member)| (member.id, member.files.clone()));
        FileLocations::new(
            self.desired_members.clone(),
            stored.collect(),
            self.files.acknowledged.clone(),
        )
    }

    fn upload(&mut self) {
        let Some(leader) = self
            .responding_leader()
            .filter(|m| !self.members[*m].is_disk_full)
        else {
            return;
        };
        let mut file = FileId::default();
        self.files.random.fill(&mut file);
        for m in 0..self.members.len() {
            let arrives = m == leader || self.reaches(leader, m) && self.files.random.u8(..4) > 0;
            if arrives && !self.members[m].is_disk_full {
                self.members[m].files.insert(file);
            }
        }
        if self.copies(&file) >= write_quorum(self.members.len()) {
            self.files.acknowledged.insert(file);
        }
    }

    fn repair(&mut self, m: usize) {
        if !self.responds(m)
            || self.members[m].is_disk_full
            || self.planted == Some(Defect::FilesNotRepaired)
        {
            return;
        }
        for (file, sources) in self
            .survey(m)
            .repairs(self.members[m].id)
            .into_iter()
            .take(COPIES_PER_STEP)
        {
            let mut sources = sources.into_iter().filter_map(|id| self.position(id));
            if sources.any(|source| self.members[source].files.contains(&file)) {
                self.members[m].files.insert(file);
            }
        }
    }

    /// Deletes one copy of a file, as the integrity check does if it is corrupt. Never deletes a file's last copy.
    fn damage_copy(&mut self, m: usize) {
        let chosen = self.files.random.choice(&self.members[m].files).copied();
        if let Some(file) = chosen.filter(|file| self.copies(file) > 1) {
            self.members[m].files.remove(&file);
            self.count("file copies damaged");
        }
    }

    fn try_replacement(&mut self, m: usize) {
        let Some(leader) = self
            .responding_leader()
            .filter(|_| self.is_membership_converged())
        else {
            return;
        };
        // `platform cluster remove` needs a majority of the two remaining members, so both must be reachable.
        if (0..self.members.len()).any(|other| other != m && !self.reaches(leader, other)) {
            return;
        }
        let id = self.members[m].id;
        let remaining: Vec<u64> = self
            .desired_members
            .iter()
            .copied()
            .filter(|other| *other != id)
            .collect();
        // Removal goes through the log, so the remaining members have applied all earlier membership changes.
        let others = self.members.iter().filter(|member| member.id != id);
        let mut groups =
            others.filter_map(|member| Some(member.running.as_ref()?.replica.status().members));
        if !groups.all(|group| {
            group
                .iter()
                .filter(|one| one.is_voter)
                .map(|one| &one.id)
                .eq(&self.desired_members)
        }) {
            return;
        }
        let verdict = self.survey(leader).check_removal(id, &remaining);
        self.log_line(|| format!("the operator removes member {id}: {verdict:?}"));
        if verdict.is_err() && self.planted != Some(Defect::LastCopyRemoved) {
            self.count("removals refused");
            return;
        }
        self.count("coordinators replaced");
        self.replace_member(m);
        self.start_member(m);
    }
}
