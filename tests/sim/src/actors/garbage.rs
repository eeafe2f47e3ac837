//! Garbage collection, while users upload the same few contents again and again.
//!
//! Decisions are made by `coordinator_replica::garbage`, and tombstones go through the simulated Raft log. Invariant
//! I14: a referenced file has a copy and no tombstone. Once the faults have healed, all other files disappear.

use crate::Defect;
use crate::state::coordinators::PendingRequest;
use crate::state::garbage::Content;
use crate::world::World;
use coordinator_core::commands::{ChangeStorage, Command};
use coordinator_replica::files::write_quorum;
use coordinator_replica::garbage::Horizon;
use platform_spec::storage::{FileUse, StorageChange};
use std::collections::{BTreeMap, BTreeSet};

const CONTENTS: Content = 8;
/// The grace period, and a new leader's wait. A reference follows its upload within this time.
const GRACE_US: u64 = 1_000_000;

impl World {
    pub(super) fn step_garbage(&mut self) {
        let (garbage, now_us) = (&mut self.files.garbage, self.now_us);
        let arrived = garbage
            .in_flight
            .extract_if(.., |(_, at_us)| *at_us <= now_us);
        garbage
            .referenced
            .extend(arrived.map(|(content, _)| content));
        if !self.has_healed {
            garbage.referenced.remove(&garbage.random.u8(..CONTENTS));
        }
        for m in 0..self.members.len() {
            if !self.responds(m) {
                continue;
            }
            // Sweep at any time, also with an outdated state, as a delayed request would cause.
            if self.files.garbage.random.bool() {
                self.sweep_and_repair(m);
            }
            if let Some(term) = self.term(m).filter(|_| self.members[m].is_leader()) {
                self.lead_collection(m, term);
            }
        }
    }

    pub fn is_garbage_collected(&self) -> bool {
        let garbage = &self.files.garbage;
        let disks = self
            .members
            .iter()
            .filter_map(|member| garbage.disks.get(&member.id));
        disks
            .flat_map(BTreeMap::keys)
            .all(|content| garbage.referenced.contains(content))
    }

    fn term(&self, m: usize) -> Option<u64> {
        Some(self.members[m].running.as_ref()?.replica.term())
    }

    fn tombstones(&self, m: usize) -> BTreeSet<Content> {
        let Some(running) = &self.members[m].running else {
            return BTreeSet::new();
        };
        let state = running.replica.state();
        state
            .storage()
            .tombstones
            .keys()
            .filter_map(|name| name.parse().ok())
            .collect()
    }

    /// Returns the coordinators that follow leader `m`, if they are a majority and `m` has applied its whole log.
    fn confirmed_by(&self, m: usize) -> Option<Vec<u64>> {
        let running = self.members[m].running.as_ref()?;
        let status = running.replica.status();
        let following = (0..self.members.len())
            .filter(|to| self.reaches(m, *to) && self.term(*to) == Some(status.term));
        let following: Vec<u64> = following.map(|to| self.members[to].id).collect();
        let is_current = running.inbox.is_empty() && status.applied_index == status.last_index;
        (is_current && following.len() >= write_quorum(self.members.len())).then_some(following)
    }

    fn sweep_and_repair(&mut self, m: usize) {
        let (deleted, now_us) = (self.tombstones(m), self.now_us);
        let reached = (0..self.members.len()).filter(|to| self.reaches(m, *to));
        let disks = reached.filter_map(|to| self.files.garbage.disks.get(&self.members[to].id));
        let offered: BTreeSet<Content> = disks.flat_map(BTreeMap::keys).copied().collect();
        let disk = self.files.garbage.disk(self.members[m].id);
        disk.retain(|content, _| !deleted.contains(content));
        for content in offered.difference(&deleted) {
            disk.entry(*content).or_insert(now_us);
        }
    }

    fn lead_collection(&mut self, m: usize, term: u64) {
        let (now_us, deleted) = (self.now_us, self.tombstones(m));
        let confirmed = self.confirmed_by(m);
        if confirmed.is_some() {
            self.check_referenced_files(&deleted);
            let garbage = &mut self.files.garbage;
            let mut unreferenced = garbage.disk(self.members[m].id).clone();
            unreferenced.retain(|content, _| {
                !garbage.referenced.contains(content) && !deleted.contains(content)
            });
            let collector = garbage.collector(term, now_us);
            collector.uses.clear_condemned();
            if collector.scan.is_none() && now_us > collector.started_us + GRACE_US {
                collector.scan = Some((
                    Horizon::new(now_us - GRACE_US, BTreeMap::new()),
                    unreferenced,
                ));
            }
        }
        // The scan ends some steps later, whether or not this coordinator still has a majority.
        if self.files.garbage.random.u8(..3) == 0
            && let Some(collector) = self.files.garbage.collectors.get_mut(&term)
            && let Some((horizon, mut files)) = collector.scan.take()
        {
            files.retain(|content, written_us| {
                collector
                    .uses
                    .condemn([*content; 32], *written_us, &horizon)
                    .is_ok()
            });
            if !files.is_empty() {
                self.change_storage(
                    m,
                    StorageChange::AddTombstones(files.keys().map(Content::to_string).collect()),
                );
            }
        }
        // A disk error during that proposal may have crashed the leader, which then accepts no upload.
        if let Some(following) = confirmed.filter(|_| !self.has_healed && self.responds(m)) {
            self.upload_content(m, term, &following);
        }
    }

    fn upload_content(&mut self, m: usize, term: u64, following: &[u64]) {
        let (now_us, deleted) = (self.now_us, self.tombstones(m));
        let garbage = &mut self.files.garbage;
        let content = garbage.random.u8(..CONTENTS);
        let used_us = if self.planted == Some(Defect::ReuseUnnoticed) {
            0
        } else {
            now_us
        };
        let used = FileUse {
            used_us,
            ..FileUse::default()
        };
        let is_in_time = garbage
            .collector(term, now_us)
            .uses
            .note([content; 32], &used);
        if (!is_in_time || deleted.contains(&content))
            && self.planted != Some(Defect::TombstoneKept)
        {
            return self.change_storage(
                m,
                StorageChange::RemoveTombstones(vec![content.to_string()]),
            );
        }
        for id in following {
            garbage.disk(*id).entry(content).or_insert(now_us);
        }
        garbage
            .in_flight
            .push((content, now_us + garbage.random.u64(..GRACE_US)));
    }

    fn change_storage(&mut self, m: usize, change: StorageChange) {
        let id = self.members[m].id;
        self.log_line(|| format!("member {id} proposes {change:?}"));
        self.propose_as_leader(
            m,
            Command::ChangeStorage(ChangeStorage(change)),
            PendingRequest::Detached,
        );
    }

    /// Counts the disks of replaced coordinators too: `files` checks that a replacement loses nothing.
    fn check_referenced_files(&mut self, deleted: &BTreeSet<Content>) {
        let garbage = &self.files.garbage;
        let is_lost = |content: &Content| {
            deleted.contains(content)
                || !garbage
                    .disks
                    .values()
                    .any(|disk| disk.contains_key(content))
        };
        if garbage.referenced.iter().any(is_lost) {
            self.oracle
                .record_violation(self.now_us, "I14", "a referenced file was collected");
        }
    }
}
