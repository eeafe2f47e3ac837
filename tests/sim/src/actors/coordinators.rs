//! Coordinators: the real replica and the real duties of a leader, on a simulated disk.
//!
//! Keeps the order of `coordinator/driver/src/event_loop.rs`: persist, then send, then apply and reply. While a
//! write is under way a member takes nothing in.

use crate::Defect;
use crate::network::Party;
use crate::state::coordinators::{Asked, MemberEvent, Running};
use crate::state::users::Answer;
use crate::state::watchers::Watched;
use crate::timing::LEASE;
use crate::world::{Happening, World};
use coordinator_core::state::Event;
use coordinator_replica::{
    Effects, Input, ProposalRefused, Replica, ReplicaConfig, decode_entry, encode_entry,
    encode_snapshot, read_snapshot,
};
use coordinator_scheduler::Planner;
use coordinator_services::agents::dispatch::Concerned;
use raft::eraftpb::{Message, MessageType, Snapshot};
use std::collections::{BTreeMap, BTreeSet};

const TICK_US: u64 = 50_000;
/// Ticks between looks at what is due by time: half a second.
const LOOK_TICKS: u64 = 10;
const SNAPSHOT_AFTER: u64 = 60;
const KEEP_ENTRIES: u64 = 20;

impl World {
    /// Starts a coordinator, unless it runs.
    pub fn start_member(&mut self, m: usize) {
        let member = &mut self.members[m];
        if member.running.is_some() {
            return;
        }
        member.life += 1;
        let mut config = ReplicaConfig::new(member.id);
        // Distinct, for raft would draw them from the thread's own random source.
        config.pinned_election_ticks = Some(14 + 4 * m);
        let replica = member
            .disk
            .restore()
            .and_then(|restored| Replica::new(config, restored, &self.logger));
        let replica = match replica {
            Ok(replica) => replica,
            Err(reason) => {
                let seen = format!("member {} cannot start: {reason}", member.id);
                return self.judge.blame(self.now_us, "I5", seen);
            }
        };
        let stamp_us = replica.state().time_us();
        let watched = Watched::since(replica.applied_index());
        member.running = Some(Running {
            replica,
            is_writing: false,
            owed: None,
            inbox: Vec::new(),
            asked: BTreeMap::new(),
            reads: Vec::new(),
            next_token: 0,
            stamp_us,
            ticks: 0,
            leading_since: None,
            heard: BTreeMap::new(),
            being_lost: BTreeSet::new(),
            sessions: BTreeMap::new(),
            planner: Planner::default(),
            plans_under_way: 0,
            planned_index: 0,
            plan_at_us: None,
            is_exporting: false,
            watched,
        });
        self.later(m, TICK_US, MemberEvent::Tick);
        self.pump(m);
    }

    fn later(&mut self, m: usize, delay_us: u64, event: MemberEvent) {
        let life = self.members[m].life;
        self.after(delay_us, Happening::Member(m, life, event));
    }

    pub fn crash_member(&mut self, m: usize) {
        let member = &mut self.members[m];
        member.running = None;
        member.disk.crash(&mut self.random);
        let id = member.id;
        for other in 0..self.members.len() {
            let way_us = self.way_us(Party::Member(m), Party::Member(other));
            if let Some(way_us) = way_us.filter(|_| other != m) {
                self.later(other, way_us, MemberEvent::PeerGone(id));
            }
        }
        self.sessions_break_at(Party::Member(m));
    }

    pub fn member_event(&mut self, m: usize, event: MemberEvent) {
        match event {
            MemberEvent::Tick => {
                self.later(m, TICK_US, MemberEvent::Tick);
                let running = self.members[m].running.as_mut();
                let ticks = running.map_or(0, |running| {
                    running.ticks += 1;
                    running.ticks
                });
                self.feed(m, Input::Tick);
                if ticks.is_multiple_of(LOOK_TICKS) && self.members[m].leads() {
                    self.look_at_leases(m);
                    self.look_at_members(m);
                    self.export(m);
                }
            }
            MemberEvent::Written(effects) => {
                if self.planted == Some(Defect::LyingDisk) && self.random.u8(0..10) == 0 {
                    self.members[m].disk.lose_write();
                } else {
                    self.members[m].disk.confirm();
                }
                if let Some(effects) = effects {
                    if let Some(running) = &mut self.members[m].running {
                        running.is_writing = false;
                    }
                    self.finish(m, *effects);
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
                            return self.judge.blame(self.now_us, "I11", error.to_string());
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
            MemberEvent::PeerGone(id) => self.feed(m, Input::Gone(id)),
            MemberEvent::SessionGone { machine, session } => {
                self.coordinator_loses_session(m, machine, session);
            }
            MemberEvent::Crash => self.crash_member(m),
        }
        self.pump(m);
        self.plan(m);
    }

    /// A planted defect: what a peer sent is stamped anew by this member's clock.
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

    /// Gives a replica something to take, now or once its write is done.
    pub fn feed(&mut self, m: usize, input: Input) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        // A peer gets nothing more before raft knows what became of its snapshot.
        let keeps = matches!(input, Input::SnapshotSent { .. }) && running.owed.is_some();
        if running.is_writing || keeps {
            running.inbox.push(input);
        } else if running.owed.is_some() {
            // Raft takes no input between effects and their persistence, and a full disk may take long.
            self.refuse(m, token(&input), None);
        } else {
            self.take(m, input);
        }
    }

    /// The disk takes writes again.
    pub fn space_returns(&mut self, m: usize) {
        let member = &mut self.members[m];
        member.is_full = false;
        if let Some(effects) = member
            .running
            .as_mut()
            .and_then(|running| running.owed.take())
        {
            self.write(m, effects);
        }
        self.pump(m);
    }

    /// Whoever asked for something that was not taken is told so.
    fn refuse(&mut self, m: usize, token: Option<u64>, leader: Option<u64>) {
        let running = self.members[m].running.as_mut();
        let asked = running.and_then(|running| running.asked.remove(&token?));
        if let Some(asked) = asked {
            self.resolve(m, asked, Err(Answer::NotDone { leader }));
        }
    }

    fn take(&mut self, m: usize, input: Input) {
        let token = token(&input);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let Err(refused) = running.replica.input(input) else {
            return;
        };
        let leader = match refused {
            ProposalRefused::NotLeader { leader } => leader,
            _ => None,
        };
        self.refuse(m, token, leader);
    }

    /// Persist, then send, then apply and reply, until nothing is owed.
    pub fn pump(&mut self, m: usize) {
        loop {
            let Some(running) = &mut self.members[m].running else {
                return;
            };
            if running.is_writing || running.owed.is_some() {
                return;
            }
            let Some(mut effects) = running.replica.effects() else {
                if running.inbox.is_empty() {
                    return;
                }
                for input in std::mem::take(&mut running.inbox) {
                    self.take(m, input);
                }
                continue;
            };
            for message in std::mem::take(&mut effects.early_messages) {
                self.send_to_peer(m, message);
            }
            let owes_sync =
                effects.must_sync || !effects.entries.is_empty() || effects.snapshot.is_some();
            if owes_sync {
                self.write(m, effects);
                continue;
            }
            if let Some(hard_state) = &effects.hard_state {
                self.members[m].disk.note(hard_state);
            }
            self.finish(m, effects);
        }
    }

    /// Begins to make effects durable. An error of the disk ends the process; a full one is asked again
    /// when space returns.
    fn write(&mut self, m: usize, effects: Effects) {
        let member = &mut self.members[m];
        let Some(running) = &mut member.running else {
            return;
        };
        if member.is_full {
            running.owed = Some(effects);
            return;
        }
        if member.fails_next_write {
            member.disk.begin(&effects);
            return self.crash_member(m);
        }
        let delay_us = self.random.u64(100..=member.disk_delay_us);
        if self.planted == Some(Defect::SendBeforePersist) {
            member.disk.confirm();
            member.disk.begin(&effects);
            self.later(m, delay_us * 20, MemberEvent::Written(None));
            return self.finish(m, effects);
        }
        member.disk.begin(&effects);
        running.is_writing = true;
        self.later(m, delay_us, MemberEvent::Written(Some(Box::new(effects))));
    }

    /// What is durable is sent, applied and answered.
    fn finish(&mut self, m: usize, mut effects: Effects) {
        for message in std::mem::take(&mut effects.messages) {
            self.send_to_peer(m, message);
        }
        let member = &mut self.members[m];
        let Some(running) = &mut member.running else {
            return;
        };
        if effects.snapshot_wanted {
            let metadata = running.replica.snapshot_metadata();
            let encoded = encode_snapshot(&metadata, &running.replica.state());
            match encoded {
                Ok(bytes) => {
                    let mut snapshot = Snapshot::default();
                    snapshot.set_metadata(metadata);
                    snapshot.data = bytes.into();
                    running.replica.offer_snapshot(snapshot);
                }
                Err(error) => self.judge.blame(self.now_us, "I11", error.to_string()),
            }
        }
        let outcome = match running.replica.persisted(effects) {
            Ok(outcome) => outcome,
            Err(fatal) => return self.judge.blame(self.now_us, "I11", fatal.to_string()),
        };
        let applied_index = running.replica.applied_index();
        let disk = &member.disk;
        self.judge
            .follow(self.now_us, applied_index, |index| disk.entry(index));
        if !outcome.applied.is_empty() || outcome.restored {
            let state = running.replica.state();
            self.judge
                .compare(self.now_us, member.id, &state, &outcome.applied);
        }
        running
            .watched
            .add(&outcome.applied, applied_index, outcome.restored);
        running.reads.extend(outcome.reads);
        let mut resolved: Vec<(Asked, Result<Vec<Event>, Answer>)> = Vec::new();
        let mut concerned = Concerned::default();
        for applied in outcome.applied {
            concerned.add(&applied.events);
            if let Some(asked) = applied.token.and_then(|token| running.asked.remove(&token)) {
                resolved.push((asked, Ok(applied.events)));
            }
        }
        for token in outcome.overruled {
            if let Some(asked) = running.asked.remove(&token) {
                resolved.push((asked, Err(Answer::NotDone { leader: None })));
            }
        }
        for token in outcome.unknown {
            if let Some(asked) = running.asked.remove(&token) {
                resolved.push((asked, Err(Answer::Unknown)));
            }
        }
        self.follow_role(m);
        self.tell_agents(m, &concerned);
        for (asked, result) in resolved {
            self.resolve(m, asked, result);
        }
        self.answer_reads(m, applied_index);
        self.tell_watcher(m);
        self.save_snapshot(m);
    }

    fn send_to_peer(&mut self, m: usize, message: Message) {
        // Nobody is there any more under the number of one that was replaced.
        let Some(to) = self.position(message.to) else {
            return;
        };
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        let (from, peer) = (Party::Member(m), Party::Member(to));
        let arrivals = self.network.datagram(from, peer, &mut self.random);
        if is_snapshot {
            // Whoever carries a snapshot knows whether it arrived.
            let arrived = !arrivals.is_empty() && self.members[to].running.is_some();
            let to = message.to;
            self.later(m, 60_000, MemberEvent::SnapshotSent { to, arrived });
        }
        for delay_us in arrivals {
            self.later(to, delay_us, MemberEvent::Raft(Box::new(message.clone())));
        }
    }

    /// A new leader has heard nobody yet; one that no longer leads speaks to no agent.
    fn follow_role(&mut self, m: usize) {
        let now = self.instant();
        let leads = self.members[m].leads();
        let planted = self.planted;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if leads && running.leading_since.is_none() {
            running.leading_since = Some(now);
            running.stamp_us = running.stamp_us.max(running.replica.state().time_us());
            if planted == Some(Defect::StaleHeartbeats) {
                running.leading_since = now.checked_sub(LEASE * 10);
            } else {
                running.heard.clear();
            }
            let id = self.members[m].id;
            self.say(|| format!("member {id} leads"));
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
            Err(error) => self.judge.blame(self.now_us, "I11", error.to_string()),
        }
    }
}

/// Who waits for an answer to an input, if anybody does.
fn token(input: &Input) -> Option<u64> {
    match input {
        Input::Propose { token, .. } | Input::Read(token) => Some(*token),
        _ => None,
    }
}
