//! Simulated coordinators: the production Raft replica and leader logic on a simulated disk.
//!
//! Follows the order of `coordinator/driver/src/event_loop.rs`: persist, send, then apply and reply. A member processes
//! no input while a write is in flight.

use crate::Defect;
use crate::network::Endpoint;
use crate::state::coordinators::{MemberEvent, MemberProcess, PendingRequest};
use crate::state::users::Response;
use crate::state::watchers::WatchBuffer;
use crate::timing::LEASE;
use crate::world::{SimEvent, World};
use coordinator_core::state::Event;
use coordinator_replica::{
    Effects, Input, InputError, Replica, ReplicaConfig, decode_entry, encode_entry,
    encode_snapshot, read_snapshot,
};
use coordinator_scheduler::Planner;
use coordinator_scheduler::monitors::liveness;
use coordinator_services::agents::dispatch::AffectedRuns;
use raft::eraftpb::{Message, MessageType, Snapshot};
use std::collections::{BTreeMap, BTreeSet};

const TICK_US: u64 = 50_000;
/// Interval of the leader's periodic tasks (500 ms).
const LEADER_TASK_TICKS: u64 = 10;
/// Interval of the monitors of deployments (1 s).
const MONITOR_TICKS: u64 = 20;
const SNAPSHOT_AFTER: u64 = 60;
const KEEP_ENTRIES: u64 = 20;

impl World {
    /// Starts a coordinator unless it is already running.
    pub fn start_member(&mut self, m: usize) {
        let member = &mut self.members[m];
        if member.running.is_some() {
            return;
        }
        member.incarnation += 1;
        let mut config = ReplicaConfig::new(member.id);
        // Pin a distinct election timeout per member. Otherwise raft would use its non-deterministic thread RNG.
        config.pinned_election_ticks = Some(14 + 4 * m);
        let replica = member
            .disk
            .restore()
            .and_then(|restored| Replica::new(config, restored, &self.logger));
        let replica = match replica {
            Ok(replica) => replica,
            Err(reason) => {
                let violation = format!("member {} failed to start: {reason}", member.id);
                return self.oracle.record_violation(self.now_us, "I5", violation);
            }
        };
        let stamp_us = replica.state().time_us();
        let watch_buffer = WatchBuffer::since(replica.applied_index());
        member.running = Some(MemberProcess {
            replica,
            is_writing: false,
            blocked_effects: None,
            inbox: Vec::new(),
            pending: BTreeMap::new(),
            reads: Vec::new(),
            next_token: 0,
            stamp_us,
            ticks: 0,
            leading_since: None,
            last_seen: BTreeMap::new(),
            being_lost: BTreeSet::new(),
            sessions: BTreeMap::new(),
            planner: Planner::default(),
            liveness: liveness::Monitor::default(),
            plans_in_flight: 0,
            planned_index: 0,
            plan_at_us: None,
            is_exporting: false,
            watch_buffer,
        });
        self.schedule_member_event(m, TICK_US, MemberEvent::Tick);
        self.process_effects(m);
    }

    fn schedule_member_event(&mut self, m: usize, delay_us: u64, event: MemberEvent) {
        let incarnation = self.members[m].incarnation;
        self.schedule(delay_us, SimEvent::Member(m, incarnation, event));
    }

    pub fn crash_member(&mut self, m: usize) {
        let member = &mut self.members[m];
        member.running = None;
        member.disk.crash(&mut self.random);
        let id = member.id;
        for other in 0..self.members.len() {
            let latency_us = self.link_delay_us(Endpoint::Member(m), Endpoint::Member(other));
            if let Some(latency_us) = latency_us.filter(|_| other != m) {
                self.schedule_member_event(other, latency_us, MemberEvent::PeerGone(id));
            }
        }
        self.close_sessions_of(Endpoint::Member(m));
    }

    pub fn handle_member_event(&mut self, m: usize, event: MemberEvent) {
        match event {
            MemberEvent::Tick => {
                self.schedule_member_event(m, TICK_US, MemberEvent::Tick);
                let running = self.members[m].running.as_mut();
                let ticks = running.map_or(0, |running| {
                    running.ticks += 1;
                    running.ticks
                });
                self.feed(m, Input::Tick);
                if ticks.is_multiple_of(LEADER_TASK_TICKS) && self.members[m].is_leader() {
                    self.check_leases(m);
                    self.reconcile_membership(m);
                    self.export(m);
                }
                if ticks.is_multiple_of(MONITOR_TICKS) && self.members[m].is_leader() {
                    self.monitor_deployments(m);
                }
            }
            MemberEvent::Written(effects) => {
                if self.planted == Some(Defect::LyingDisk) && self.random.u8(0..10) == 0 {
                    self.members[m].disk.lose_write();
                } else {
                    self.members[m].disk.complete_write();
                }
                if let Some(effects) = effects {
                    if let Some(running) = &mut self.members[m].running {
                        running.is_writing = false;
                    }
                    self.finish_effects(m, *effects);
                }
            }
            MemberEvent::Raft(message) => {
                let message = Box::new(self.with_local_clock(m, *message));
                let input = if message.get_msg_type() == MessageType::MsgSnapshot {
                    match read_snapshot(message.get_snapshot().get_data()) {
                        Ok((_, state)) => Input::Snapshot {
                            message,
                            state: Box::new(state),
                        },
                        Err(error) => {
                            return self.oracle.record_violation(
                                self.now_us,
                                "I11",
                                error.to_string(),
                            );
                        }
                    }
                } else {
                    Input::Message(message)
                };
                self.feed(m, input);
            }
            MemberEvent::SnapshotSent { to, arrived } => {
                self.feed(m, Input::SnapshotSent { to, arrived });
            }
            MemberEvent::PeerGone(id) => self.feed(m, Input::PeerDown(id)),
            MemberEvent::SessionGone { machine, session } => {
                self.handle_session_loss(m, machine, session);
            }
            MemberEvent::Crash => self.crash_member(m),
        }
        self.process_effects(m);
        self.plan(m);
    }

    /// If `Defect::LocalClock` is injected, overwrites the timestamps of received entries with this coordinator's time.
    fn with_local_clock(&self, m: usize, mut message: Message) -> Message {
        if self.planted == Some(Defect::LocalClock) {
            for entry in message.mut_entries().iter_mut() {
                let Ok(mut command) = decode_entry(&entry.data) else {
                    continue;
                };
                command.stamp_us = self.members[m].wall_us(self.now_us);
                entry.data = encode_entry(&command).unwrap_or_default().into();
            }
        }
        message
    }

    /// Passes an input to coordinator `m`'s Raft replica, or buffers it while a disk write is in progress.
    pub fn feed(&mut self, m: usize, input: Input) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        // Never drop a snapshot status: raft pauses replication to the peer until it learns that status.
        let must_queue =
            matches!(input, Input::SnapshotSent { .. }) && running.blocked_effects.is_some();
        if running.is_writing || must_queue {
            running.inbox.push(input);
        } else if running.blocked_effects.is_some() {
            // Reject instead of queueing: Raft takes no input until its write completes, and the disk may stay full.
            self.reject_input(m, token(&input), None);
        } else {
            self.step_replica(m, input);
        }
    }

    /// Ends a disk-full fault and retries the blocked write.
    pub fn free_disk_space(&mut self, m: usize) {
        let member = &mut self.members[m];
        member.is_disk_full = false;
        if let Some(effects) = member
            .running
            .as_mut()
            .and_then(|running| running.blocked_effects.take())
        {
            self.write(m, effects);
        }
        self.process_effects(m);
    }

    /// Fails the pending proposal or read that coordinator `m`'s Raft replica did not accept.
    fn reject_input(&mut self, m: usize, token: Option<u64>, leader: Option<u64>) {
        let running = self.members[m].running.as_mut();
        let pending = running.and_then(|running| running.pending.remove(&token?));
        if let Some(pending) = pending {
            self.resolve(m, pending, Err(Response::NotApplied { leader }));
        }
    }

    fn step_replica(&mut self, m: usize, input: Input) {
        let token = token(&input);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let Err(rejection) = running.replica.input(input) else {
            return;
        };
        let leader = match rejection {
            InputError::NotLeader { leader } => leader,
            _ => None,
        };
        self.reject_input(m, token, leader);
    }

    /// Carries out the Raft replica's output (persist, send, apply, reply) until it is idle or waiting for the disk.
    pub fn process_effects(&mut self, m: usize) {
        loop {
            let Some(running) = &mut self.members[m].running else {
                return;
            };
            if running.is_writing || running.blocked_effects.is_some() {
                return;
            }
            let Some(mut effects) = running.replica.effects() else {
                if running.inbox.is_empty() {
                    return;
                }
                for input in std::mem::take(&mut running.inbox) {
                    self.step_replica(m, input);
                }
                continue;
            };
            for message in std::mem::take(&mut effects.early_messages) {
                self.send_to_peer(m, message);
            }
            let needs_sync =
                effects.must_sync || !effects.entries.is_empty() || effects.snapshot.is_some();
            if needs_sync {
                self.write(m, effects);
                continue;
            }
            if let Some(hard_state) = &effects.hard_state {
                self.members[m].disk.write_unsynced(hard_state);
            }
            self.finish_effects(m, effects);
        }
    }

    /// Starts writing Raft's output to disk. A disk error crashes the coordinator. A full disk defers the write.
    fn write(&mut self, m: usize, effects: Effects) {
        let member = &mut self.members[m];
        let Some(running) = &mut member.running else {
            return;
        };
        if member.is_disk_full {
            running.blocked_effects = Some(effects);
            return;
        }
        if member.fails_next_write {
            member.disk.begin_write(&effects);
            return self.crash_member(m);
        }
        let delay_us = self.random.u64(100..=member.disk_delay_us);
        if self.planted == Some(Defect::SendBeforePersist) {
            member.disk.complete_write();
            member.disk.begin_write(&effects);
            self.schedule_member_event(m, delay_us * 20, MemberEvent::Written(None));
            return self.finish_effects(m, effects);
        }
        member.disk.begin_write(&effects);
        running.is_writing = true;
        self.schedule_member_event(m, delay_us, MemberEvent::Written(Some(Box::new(effects))));
    }

    /// Sends Raft messages, applies log entries and answers requests, once the disk write for `effects` is durable.
    fn finish_effects(&mut self, m: usize, mut effects: Effects) {
        for message in std::mem::take(&mut effects.messages) {
            self.send_to_peer(m, message);
        }
        let member = &mut self.members[m];
        let Some(running) = &mut member.running else {
            return;
        };
        if effects.snapshot_needed {
            let metadata = running.replica.snapshot_metadata();
            let encoded = encode_snapshot(&metadata, &running.replica.state());
            match encoded {
                Ok(bytes) => {
                    let mut snapshot = Snapshot::default();
                    snapshot.set_metadata(metadata);
                    snapshot.data = bytes.into();
                    running.replica.offer_snapshot(snapshot);
                }
                Err(error) => self
                    .oracle
                    .record_violation(self.now_us, "I11", error.to_string()),
            }
        }
        let outcome = match running.replica.persisted(effects) {
            Ok(outcome) => outcome,
            Err(fatal) => {
                return self
                    .oracle
                    .record_violation(self.now_us, "I11", fatal.to_string());
            }
        };
        let applied_index = running.replica.applied_index();
        let disk = &member.disk;
        self.oracle
            .advance_to(self.now_us, applied_index, |index| disk.entry(index));
        if !outcome.applied.is_empty() || outcome.restored {
            let state = running.replica.state();
            self.oracle
                .compare(self.now_us, member.id, &state, &outcome.applied);
        }
        running
            .watch_buffer
            .add(&outcome.applied, applied_index, outcome.restored);
        running.reads.extend(outcome.reads);
        let mut resolved: Vec<(PendingRequest, Result<Vec<Event>, Response>)> = Vec::new();
        let mut affected = AffectedRuns::default();
        for applied in outcome.applied {
            affected.add(&applied.events);
            if let Some(pending) = applied
                .token
                .and_then(|token| running.pending.remove(&token))
            {
                resolved.push((pending, Ok(applied.events)));
            }
        }
        for token in outcome.overwritten {
            if let Some(pending) = running.pending.remove(&token) {
                resolved.push((pending, Err(Response::NotApplied { leader: None })));
            }
        }
        for token in outcome.unknown {
            if let Some(pending) = running.pending.remove(&token) {
                resolved.push((pending, Err(Response::Unknown)));
            }
        }
        self.handle_role_change(m);
        self.notify_agents(m, &affected);
        for (pending, result) in resolved {
            self.resolve(m, pending, result);
        }
        self.serve_ready_reads(m, applied_index);
        self.notify_watcher(m);
        self.save_snapshot(m);
    }

    fn send_to_peer(&mut self, m: usize, message: Message) {
        // Drop the message if its recipient has been replaced by a member with a new ID.
        let Some(to) = self.position(message.to) else {
            return;
        };
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let (from, peer) = (Endpoint::Member(m), Endpoint::Member(to));
        let arrivals = self.network.datagram(from, peer, &mut self.random);
        if is_snapshot {
            // Tell the sender whether the snapshot arrived, as the real transport does.
            let arrived = !arrivals.is_empty() && self.members[to].running.is_some();
            let to = message.to;
            self.schedule_member_event(m, 60_000, MemberEvent::SnapshotSent { to, arrived });
        }
        for delay_us in arrivals {
            self.schedule_member_event(to, delay_us, MemberEvent::Raft(Box::new(message.clone())));
        }
    }

    /// Resets heartbeat tracking on gaining leadership, and closes agent sessions on losing it.
    fn handle_role_change(&mut self, m: usize) {
        let now = self.instant();
        let leads = self.members[m].is_leader();
        let planted = self.planted;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if leads && running.leading_since.is_none() {
            running.leading_since = Some(now);
            running.liveness = liveness::Monitor::default();
            running.stamp_us = running.stamp_us.max(running.replica.state().time_us());
            if planted == Some(Defect::StaleHeartbeats) {
                running.leading_since = now.checked_sub(LEASE * 10);
            } else {
                running.last_seen.clear();
            }
            let id = self.members[m].id;
            self.log_line(|| format!("member {id} became leader"));
        } else if !leads && running.leading_since.take().is_some() {
            running.being_lost.clear();
            for session in std::mem::take(&mut running.sessions).into_values() {
                self.close_session(session);
            }
        }
    }

    fn save_snapshot(&mut self, m: usize) {
        let planted = self.planted;
        let member = &mut self.members[m];
        let Some(running) = &mut member.running else {
            return;
        };
        let index = running.replica.applied_index();
        if index < member.disk.snapshot_index() + SNAPSHOT_AFTER || running.is_writing {
            return;
        }
        let mut metadata = running.replica.snapshot_metadata();
        let encoded = encode_snapshot(&metadata, &running.replica.state());
        match encoded {
            Ok(bytes) => {
                if planted == Some(Defect::SnapshotAhead) {
                    metadata.index += 1;
                }
                let keep_after = index.saturating_sub(KEEP_ENTRIES);
                member.disk.save_snapshot(metadata, bytes, keep_after);
                running.replica.compact(keep_after);
            }
            Err(error) => self
                .oracle
                .record_violation(self.now_us, "I11", error.to_string()),
        }
    }
}

/// Returns the number that matches a proposal or read to its pending request, or `None` for other inputs.
fn token(input: &Input) -> Option<u64> {
    match input {
        Input::Propose { token, .. } | Input::Read(token) => Some(*token),
        _ => None,
    }
}
