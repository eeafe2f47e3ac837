//! The state machine of one node: every member it holds, its lease, and what must be done now.
//!
//! Incremental on purpose: one event touches one member (and the lease touches the fenced ones), so a
//! thousand starts a second cost a thousand small steps, never a thousand scans.

mod caps;

pub use caps::{DeviceMemoryUsage, MemoryCap};

use crate::action::Action;
use crate::lease::Lease;
use crate::member::Rank;
use crate::model::{Assignment, Intent, Key, Now, Observation, RankReport, StopCause};
use crate::outbox::Outbox;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Retired members that are remembered, so that a late word cannot start them anew. At 1,000 runs
/// a second this is the last minute.
const MAX_TOMBSTONES: usize = 65_536;

/// What the coordinator wants of this node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DesiredState {
    /// Everything, in place of changes.
    pub full: bool,
    /// New or changed.
    pub upsert: Vec<Assignment>,
    /// Known to have ended.
    pub retire: Vec<Key>,
    /// Epoch of the session that says so.
    pub session_epoch: u64,
}

/// The coordinator that speaks is not the newest one this agent has met.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StaleSession {
    /// Its epoch.
    pub given: u64,
    /// The newest met.
    pub newest: u64,
}

/// The core of one agent.
#[derive(Debug, Default)]
pub struct Core {
    ranks: BTreeMap<Key, Rank>,
    wakes: BTreeSet<(u64, Key)>,
    fenced: BTreeSet<Key>,
    lease: Option<Lease>,
    session_epoch: u64,
    outbox: Outbox,
    retired: BTreeSet<Key>,
    retired_order: VecDeque<Key>,
}

impl Core {
    /// An empty node that has met coordinators up to `session_epoch`, with the lease that an agent
    /// before it held. A restart lengthens nothing: where that is over, what is fenced stops at once.
    pub fn new(session_epoch: u64, lease: Option<Lease>) -> Self {
        Self {
            session_epoch,
            lease,
            ..Self::default()
        }
    }

    /// Takes in a member that an agent before us recorded.
    pub fn adopt(
        &mut self,
        assignment: Assignment,
        observation: Option<Observation>,
        cause: Option<StopCause>,
        now: Now,
    ) -> Vec<Action> {
        let mut actions = Vec::new();
        let key = assignment.key;
        let mut rank = Rank::new(assignment, now);
        rank.adopt(observation, cause, now, &mut actions);
        self.insert(key, rank);
        self.outbox.mark_changed(key);
        self.after_change(key, &mut actions);
        actions
    }

    /// A session was welcomed: Hello, sent at `hello_us`, asked for a lease as a heartbeat does.
    pub fn on_welcome(
        &mut self,
        session_epoch: u64,
        lease_ms: u64,
        hello_us: u64,
    ) -> Result<(), StaleSession> {
        self.check_session(session_epoch)?;
        // In place of what another granted, even where that was longer: this one counts by its own.
        let length_us = lease_ms.saturating_mul(1000);
        self.lease = Some(Lease {
            length_us,
            end_us: hello_us.saturating_add(length_us),
        });
        Ok(())
    }

    /// The lease was renewed by a heartbeat sent at `sent_us`: it counts from the asking.
    pub fn renew_lease(&mut self, sent_us: u64) {
        if let Some(lease) = &mut self.lease {
            let end_us = sent_us.saturating_add(lease.length_us);
            lease.end_us = lease.end_us.max(end_us);
        }
    }

    /// The lease, to be kept on disk and told to the watchdog.
    pub fn lease(&self) -> Option<Lease> {
        self.lease
    }

    /// Newest session met, to be kept on disk.
    pub fn session_epoch(&self) -> u64 {
        self.session_epoch
    }

    fn check_session(&mut self, given: u64) -> Result<(), StaleSession> {
        if given < self.session_epoch {
            return Err(StaleSession {
                given,
                newest: self.session_epoch,
            });
        }
        self.session_epoch = given;
        Ok(())
    }

    /// Takes what the coordinator wants.
    pub fn apply_desired(
        &mut self,
        desired: DesiredState,
        now: Now,
    ) -> Result<Vec<Action>, StaleSession> {
        self.check_session(desired.session_epoch)?;
        let mut actions = Vec::new();
        let mut listed = BTreeSet::new();
        for key in desired.retire {
            listed.insert(key);
            self.release(
                key,
                "the coordinator has recorded its end",
                now,
                &mut actions,
            );
        }
        for assignment in desired.upsert {
            listed.insert(assignment.key);
            self.upsert(assignment, now, &mut actions);
        }
        if desired.full {
            let orphans: Vec<Key> = self
                .ranks
                .keys()
                .filter(|key| !listed.contains(key))
                .copied()
                .collect();
            for key in orphans {
                if let Some(rank) = self.ranks.get_mut(&key) {
                    rank.retire = true;
                    rank.stop(
                        StopCause::Orphan,
                        rank.assignment.grace_ms.saturating_mul(1000),
                        now,
                        &mut actions,
                    );
                }
                self.after_change(key, &mut actions);
            }
        }
        Ok(actions)
    }

    fn release(&mut self, key: Key, reason: &str, now: Now, actions: &mut Vec<Action>) {
        if let Some(rank) = self.ranks.get_mut(&key) {
            rank.retire = true;
            let cause = StopCause::Desired {
                reason: reason.to_owned(),
                save_until_us: 0,
            };
            let grace_us = rank.assignment.grace_ms.saturating_mul(1000);
            rank.stop(cause, grace_us, now, actions);
            self.after_change(key, actions);
        }
    }

    fn upsert(&mut self, assignment: Assignment, now: Now, actions: &mut Vec<Action>) {
        let key = assignment.key;
        // Its life is over: another try would be another attempt, with another key.
        if self.retired.contains(&key) {
            return;
        }
        match self.ranks.get_mut(&key) {
            Some(rank) if assignment.epoch < rank.assignment.epoch => return,
            Some(rank) => {
                let is_new_epoch = rank.assignment.epoch < assignment.epoch;
                // What runs cannot change under it: of a known member only these words count.
                rank.assignment.epoch = assignment.epoch;
                rank.assignment.intent = assignment.intent;
                rank.assignment.stop_reason = assignment.stop_reason;
                rank.assignment.grace_ms = assignment.grace_ms;
                rank.assignment.stop_warning_ms = assignment.stop_warning_ms;
                rank.assignment.fence = assignment.fence;
                let notice_changed = rank.assignment.notice != assignment.notice;
                rank.assignment.notice = assignment.notice;
                // Before a stop that comes with it: the log is whole once the workload has ended.
                if notice_changed && !rank.assignment.notice.is_empty() && rank.may_be_alive() {
                    actions.push(Action::WriteNotice(key));
                }
                if rank.dormant && rank.assignment.intent == Intent::Run {
                    rank.dormant = false;
                    // While no agent was there nothing of it could start, and it is not charged for that.
                    rank.assignment.taken_us = Some(now.boottime_us);
                    actions.push(Action::Prepare(key));
                }
                // It asks about what it has not heard yet, or would not hear under an older epoch.
                if rank.ended() || is_new_epoch {
                    self.outbox.mark_changed(key);
                }
            }
            None => {
                let taken_us = Some(now.boottime_us);
                let rank = Rank::new(
                    Assignment {
                        taken_us,
                        ..assignment
                    },
                    now,
                );
                if rank.assignment.intent == Intent::Run {
                    actions.push(Action::Prepare(key));
                }
                self.insert(key, rank);
            }
        }
        if let Some(rank) = self.ranks.get_mut(&key)
            && rank.is_stop_requested()
        {
            let save_us = rank.assignment.stop_warning_ms.saturating_mul(1000);
            let cause = StopCause::Desired {
                reason: rank.assignment.stop_reason.clone(),
                save_until_us: now.boottime_us.saturating_add(save_us),
            };
            let grace_us = rank.assignment.grace_ms.saturating_mul(1000);
            if rank.stop(cause, grace_us, now, actions) {
                self.outbox.mark_changed(key);
            }
        }
        self.after_change(key, actions);
    }

    fn insert(&mut self, key: Key, rank: Rank) {
        self.ranks.insert(key, rank);
    }

    /// Takes what a runtime saw of one member.
    pub fn observe(&mut self, key: Key, observation: Observation, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        // First: what was prepared while the lease ended must not start after it.
        self.fence_when_due(now, &mut actions);
        if let Some(rank) = self.ranks.get_mut(&key) {
            if rank.observe(observation, now, &mut actions) {
                self.outbox.mark_changed(key);
            }
            self.after_change(key, &mut actions);
        }
        actions
    }

    /// Takes a workload's word that all its work until `at_us` (wall clock) is saved.
    pub fn record_checkpoint(&mut self, key: Key, at_us: u64, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        if let Some(rank) = self.ranks.get_mut(&key) {
            if rank.record_checkpoint(at_us, now) {
                self.outbox.mark_changed(key);
            }
            self.after_change(key, &mut actions);
        }
        actions
    }

    /// Takes the word of whoever asks a workload that serves: it answers there, or nowhere when empty.
    pub fn set_endpoint(&mut self, key: Key, endpoint: String) {
        if let Some(rank) = self.ranks.get_mut(&key)
            && rank.set_endpoint(endpoint)
        {
            self.outbox.mark_changed(key);
        }
    }

    /// Takes the passing of time; the shell calls it when [`Core::next_wake_us`] has come.
    pub fn tick(&mut self, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        while let Some((due_us, key)) = self.wakes.first().copied()
            && due_us <= now.boottime_us
        {
            self.wakes.pop_first();
            if let Some(rank) = self.ranks.get_mut(&key) {
                rank.wake_us = None;
                if rank.tick(now, &mut actions) {
                    self.outbox.mark_changed(key);
                }
            }
            self.after_change(key, &mut actions);
        }
        self.fence_when_due(now, &mut actions);
        actions
    }

    fn fence_when_due(&mut self, now: Now, actions: &mut Vec<Action>) {
        let is_expiring = |lease: &Lease| lease.stop_at_us() <= now.boottime_us;
        let Some(lease) = self.lease.filter(is_expiring) else {
            return;
        };
        // A fenced member must be gone before the lease's end: its grace may not pass that, and who is found late has
        // none.
        let grace_us = lease.kill_at_us().saturating_sub(now.boottime_us);
        for key in std::mem::take(&mut self.fenced) {
            if let Some(rank) = self.ranks.get_mut(&key) {
                let grace_us = grace_us.min(rank.assignment.grace_ms.saturating_mul(1000));
                if rank.stop(StopCause::Lease, grace_us, now, actions) {
                    self.outbox.mark_changed(key);
                }
            }
            self.after_change(key, actions);
        }
    }

    fn fence_at_us(&self) -> Option<u64> {
        let lease = self.lease.filter(|_| !self.fenced.is_empty())?;
        Some(lease.stop_at_us())
    }

    /// When [`Core::tick`] or [`Core::next_report`] has something to do next.
    pub fn next_wake_us(&self) -> Option<u64> {
        let rank = self.wakes.first().map(|(due_us, _)| *due_us);
        [rank, self.fence_at_us(), self.outbox.next_wake_us()]
            .into_iter()
            .flatten()
            .min()
    }

    /// After a member changed: its deadline, its fence, and whether it can go.
    fn after_change(&mut self, key: Key, actions: &mut Vec<Action>) {
        let Some(rank) = self.ranks.get_mut(&key) else {
            return;
        };
        let wake_us = rank.next_wake_us();
        if wake_us != rank.wake_us {
            if let Some(old) = rank.wake_us {
                self.wakes.remove(&(old, key));
            }
            if let Some(new) = wake_us {
                self.wakes.insert((new, key));
            }
            rank.wake_us = wake_us;
        }
        if rank.ended() {
            self.fenced.remove(&key);
            if !std::mem::replace(&mut rank.end_emitted, true) {
                actions.push(Action::Ended(key));
            }
            if rank.retire {
                self.retire(key, actions);
            }
        } else if !rank.assignment.fence {
            self.fenced.remove(&key);
        } else if !rank.is_fenced() {
            // Also one that is being stopped already, and one that is found after the lease: the next tick bounds
            // the grace of both.
            self.fenced.insert(key);
        }
    }

    fn retire(&mut self, key: Key, actions: &mut Vec<Action>) {
        if self.ranks.remove(&key).is_none() {
            return;
        }
        self.outbox.forget(key);
        if self.retired.insert(key) {
            self.retired_order.push_back(key);
        }
        while self.retired_order.len() > MAX_TOMBSTONES {
            if let Some(oldest) = self.retired_order.pop_front() {
                self.retired.remove(&oldest);
            }
        }
        actions.push(Action::Retire(key));
    }

    /// The next batch of reports to send on the open session, if any is due.
    pub fn next_report(&mut self, now: Now) -> Option<(u64, Vec<RankReport>)> {
        let ranks = &self.ranks;
        self.outbox
            .next(now.boottime_us, |key| ranks.get(&key).map(Rank::report))
    }

    /// The coordinator has recorded a batch.
    pub fn acknowledge(&mut self, sequence: u64) {
        self.outbox.acknowledge(sequence);
    }

    /// For Hello: the latest of every member. Ends are reported once more on the new session, so that
    /// they are acknowledged whatever became of the old one.
    pub fn hello(&mut self) -> Vec<RankReport> {
        self.outbox.new_session();
        for (key, rank) in &self.ranks {
            if rank.ended() {
                self.outbox.mark_changed(*key);
            }
        }
        self.ranks.values().map(Rank::report).collect()
    }

    /// What was asked for of a member.
    pub fn assignment(&self, key: Key) -> Option<&Assignment> {
        self.ranks.get(&key).map(|rank| &rank.assignment)
    }

    /// Whether the core holds this member and it has ended.
    pub fn has_ended(&self, key: Key) -> bool {
        self.ranks.get(&key).is_some_and(Rank::ended)
    }

    /// Members of which a process may live.
    pub fn live_count(&self) -> usize {
        self.ranks
            .values()
            .filter(|rank| rank.may_be_alive())
            .count()
    }

    /// Every member held.
    pub fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.ranks.keys().copied()
    }
}
