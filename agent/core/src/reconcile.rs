//! State machine of one node: its ranks, its lease and the actions that are due.
//!
//! Updates are incremental: an event touches one rank (lease expiry touches the fenced ones), so its cost does not
//! depend on scanning all ranks.

mod caps;
mod eviction;

pub use caps::{DeviceMemoryUsage, MemoryCap};
pub use eviction::Eviction;

use crate::action::Action;
use crate::lease::Lease;
use crate::member::Rank;
use crate::model::{Assignment, Intent, Key, Now, Observation, RankReport, StopCause};
use crate::outbox::Outbox;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Number of removed ranks remembered so that a late assignment cannot restart them: one minute at 1,000 runs/s.
const MAX_TOMBSTONES: usize = 65_536;

/// The coordinator's desired state for this node.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct DesiredState {
    /// Whether this is a full snapshot rather than a delta.
    pub full: bool,
    /// New or changed assignments.
    pub upsert: Vec<Assignment>,
    /// Ranks whose end the coordinator has recorded.
    pub retire: Vec<Key>,
    pub session_epoch: u64,
}

/// Error for a message from a session older than the newest one seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StaleSession {
    pub given: u64,
    pub newest: u64,
}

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
    /// Creates a core with no ranks from the saved epoch and lease. If that expired, ranks that need it stop at once.
    pub fn new(session_epoch: u64, lease: Option<Lease>) -> Self {
        Self {
            session_epoch,
            lease,
            ..Self::default()
        }
    }

    /// Takes over a rank that was recorded before the agent restarted.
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

    /// Handles the coordinator's `Welcome`. The granted lease counts from `hello_us`, when `Hello` was sent.
    pub fn on_welcome(
        &mut self,
        session_epoch: u64,
        lease_ms: u64,
        hello_us: u64,
    ) -> Result<(), StaleSession> {
        self.check_session(session_epoch)?;
        // Replace the old lease even if it lasts longer: the coordinator only honours the lease it just granted.
        let length_us = lease_ms.saturating_mul(1000);
        self.lease = Some(Lease {
            length_us,
            end_us: hello_us.saturating_add(length_us),
        });
        Ok(())
    }

    /// Extends the lease, counting from `sent_us`, when the heartbeat was sent.
    pub fn renew_lease(&mut self, sent_us: u64) {
        if let Some(lease) = &mut self.lease {
            let end_us = sent_us.saturating_add(lease.length_us);
            lease.end_us = lease.end_us.max(end_us);
        }
    }

    /// Returns the node's lease, which the agent's I/O layer saves to disk and passes to the launcher's watchdog.
    pub fn lease(&self) -> Option<Lease> {
        self.lease
    }

    /// Returns the highest session epoch received from a coordinator. The agent's I/O layer saves it to disk.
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
        // Ignore an assignment for a rank that has already ended and been removed. A retry would have a new key.
        if self.retired.contains(&key) {
            return;
        }
        match self.ranks.get_mut(&key) {
            Some(rank) if assignment.epoch < rank.assignment.epoch => return,
            Some(rank) => {
                let is_new_epoch = rank.assignment.epoch < assignment.epoch;
                // Only these fields of an existing assignment may change.
                rank.assignment.epoch = assignment.epoch;
                rank.assignment.intent = assignment.intent;
                rank.assignment.stop_reason = assignment.stop_reason;
                rank.assignment.grace_ms = assignment.grace_ms;
                rank.assignment.stop_warning_ms = assignment.stop_warning_ms;
                rank.assignment.fence = assignment.fence;
                rank.set_time_limit(assignment.workload.time_limit_ms, now, actions);
                let notice_changed = rank.assignment.notice != assignment.notice;
                rank.assignment.notice = assignment.notice;
                // Write the notice before any stop, because the log is final once the workload ends.
                if notice_changed && !rank.assignment.notice.is_empty() && rank.may_be_alive() {
                    actions.push(Action::WriteNotice(key));
                }
                if rank.dormant && rank.assignment.intent == Intent::Run {
                    rank.dormant = false;
                    // Do not charge for the time when no agent was running to start the rank.
                    rank.assignment.taken_us = Some(now.boottime_us);
                    actions.push(Action::Prepare(key));
                }
                // Report the rank again: the coordinator missed that it ended, or ignored reports with the older
                // epoch.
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

    pub fn observe(&mut self, key: Key, observation: Observation, now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        // Check the lease first, so that a rank prepared after lease expiry does not start.
        self.fence_when_due(now, &mut actions);
        if let Some(rank) = self.ranks.get_mut(&key) {
            if rank.observe(observation, now, &mut actions) {
                self.outbox.mark_changed(key);
            }
            self.after_change(key, &mut actions);
        }
        actions
    }

    /// Records a checkpoint that the workload saved at wall-clock time `at_us`.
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

    /// Records the result of a readiness probe. An empty endpoint means not ready.
    pub fn set_endpoint(&mut self, key: Key, endpoint: String) {
        if let Some(rank) = self.ranks.get_mut(&key)
            && rank.set_endpoint(endpoint)
        {
            self.outbox.mark_changed(key);
        }
    }

    /// Records why a rank's readiness probe fails. An empty reason clears it.
    pub fn set_unready_reason(&mut self, key: Key, reason: String) {
        if let Some(rank) = self.ranks.get_mut(&key)
            && rank.unready_reason != reason
        {
            rank.unready_reason = reason;
            self.outbox.mark_changed(key);
        }
    }

    /// Returns when a stopping rank gets SIGKILL, on CLOCK_BOOTTIME.
    pub fn kill_at_us(&self, key: Key) -> Option<u64> {
        self.ranks.get(&key)?.kill_at_us()
    }

    /// Handles expired rank and lease deadlines. The agent's I/O layer calls this at [`Core::next_wake_us`].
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
        // Shorten the grace period, to zero if necessary, so that ranks that need the lease exit before it expires.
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

    /// Returns the next deadline for [`Core::tick`] or [`Core::next_report`].
    pub fn next_wake_us(&self) -> Option<u64> {
        let rank = self.wakes.first().map(|(due_us, _)| *due_us);
        [rank, self.fence_at_us(), self.outbox.next_wake_us()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Updates a rank's next deadline and whether lease expiry stops it. Removes it if ended and no longer needed.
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
            // Also track ranks already stopping or adopted after lease expiry. The next tick caps their grace.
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

    /// Returns the next batch of reports to send, if one is due.
    pub fn next_report(&mut self, now: Now) -> Option<(u64, Vec<RankReport>)> {
        let ranks = &self.ranks;
        self.outbox
            .next(now.boottime_us, |key| ranks.get(&key).map(Rank::report))
    }

    /// Marks a batch as recorded by the coordinator.
    pub fn acknowledge(&mut self, sequence: u64) {
        self.outbox.acknowledge(sequence);
    }

    /// Returns all rank states for `Hello`, and requeues the reports of ended ranks to get them acknowledged.
    pub fn hello(&mut self) -> Vec<RankReport> {
        self.outbox.new_session();
        for (key, rank) in &self.ranks {
            if rank.ended() {
                self.outbox.mark_changed(*key);
            }
        }
        self.ranks.values().map(Rank::report).collect()
    }

    pub fn assignment(&self, key: Key) -> Option<&Assignment> {
        self.ranks.get(&key).map(|rank| &rank.assignment)
    }

    pub fn has_ended(&self, key: Key) -> bool {
        self.ranks.get(&key).is_some_and(Rank::ended)
    }

    pub fn is_stopping(&self, key: Key) -> bool {
        self.ranks.get(&key).is_some_and(Rank::is_stopping)
    }

    /// Counts the ranks that may have a live process.
    pub fn live_count(&self) -> usize {
        self.ranks
            .values()
            .filter(|rank| rank.may_be_alive())
            .count()
    }

    pub fn keys(&self) -> impl Iterator<Item = Key> + '_ {
        self.ranks.keys().copied()
    }
}
