//! What a coordinator does for others: it proposes what users and agents ask for, and what a leader does
//! by itself. Leases, dispatch and plans are the real ones; only the loops that ask for them are here.

use crate::Defect;
use crate::network::Party;
use crate::state::coordinators::Asked;
use crate::state::nodes::{Down, Up};
use crate::state::users::{Answer, Request};
use crate::timing::LEASE;
use crate::world::{Happening, World};
use coordinator::leader::leases::{LeaseClock, due};
use coordinator::leader::membership::{Step, next_step};
use coordinator_core::commands::{self, Command, Entry, MemberReport};
use coordinator_core::state::{Event, State};
use coordinator_replica::Input;
use coordinator_scheduler::{Plan, plan};
use coordinator_services::agents::convert::report;
use coordinator_services::agents::dispatch::{Concerned, changes, everything};
use platform_spec::{MemberKey, NodeName};
use std::collections::BTreeSet;

/// After a plan of which nothing was accepted, as the shell waits.
const REFUSED_AGAIN_US: u64 = 100_000;
const EXPORTED_AT_ONCE: usize = 64;

impl World {
    fn propose(
        &mut self,
        m: usize,
        actor: String,
        idempotency_key: Option<String>,
        command: Command,
        asked: Asked,
    ) {
        let wall_us = self.members[m].wall_us(self.now_us);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let stamp_us = running.stamp_us.max(wall_us);
        running.stamp_us = stamp_us;
        running.next_token += 1;
        let token = running.next_token;
        running.asked.insert(token, asked);
        let entry = Box::new(Entry {
            stamp_us,
            actor,
            idempotency_key,
            command,
        });
        self.feed(m, Input::Propose { token, entry });
        self.pump(m);
    }

    fn as_leader(&mut self, m: usize, command: Command, asked: Asked) {
        self.propose(m, "leader".to_owned(), None, command, asked);
    }

    /// What was asked has come to something.
    pub fn resolve(&mut self, m: usize, asked: Asked, result: Result<Vec<Event>, Answer>) {
        match asked {
            Asked::User { call, attempt } | Asked::Read { call, attempt, .. } => {
                let answer = result.map_or_else(|answer| answer, Answer::Done);
                self.answer_user(m, call, attempt, answer);
            }
            Asked::Hello { session, held } if result.is_ok() => {
                let reports: Vec<_> = held.iter().filter_map(report).collect();
                let keys: Vec<MemberKey> = reports.iter().map(|report| report.key).collect();
                if reports.is_empty() {
                    return self.open_session(m, session, &keys);
                }
                self.propose_report(m, session, reports, Asked::Held { session, keys });
            }
            Asked::Held { session, keys } if result.is_ok() => self.open_session(m, session, &keys),
            Asked::Report { session, sequence } if result.is_ok() => {
                self.send_down(session, Down::Acknowledged(sequence));
            }
            Asked::Hello { session, .. }
            | Asked::Held { session, .. }
            | Asked::Report { session, .. } => self.close_session(session),
            Asked::Plan => {
                let refused = !result.is_ok_and(|events| events.iter().any(Event::is_change));
                let now_us = self.now_us;
                if let Some(running) = &mut self.members[m].running {
                    running.plans_under_way -= 1;
                    if refused {
                        running.plan_at_us = Some(now_us + REFUSED_AGAIN_US);
                    }
                }
            }
            Asked::Books => {
                if let Some(running) = &mut self.members[m].running {
                    running.is_exporting = false;
                }
            }
            Asked::Loss(node) => {
                if let Some(running) = &mut self.members[m].running {
                    running.being_lost.remove(&node);
                }
            }
            Asked::Nobody => {}
        }
    }

    fn propose_report(
        &mut self,
        m: usize,
        session: u64,
        mut members: Vec<MemberReport>,
        asked: Asked,
    ) {
        let Some(machine) = self.sessions.get(&session).map(|session| session.machine) else {
            return;
        };
        let mut node = self.machines[machine].name();
        if self.planted == Some(Defect::EpochUnchecked)
            && let Some(running) = &self.members[m].running
        {
            let state = running.replica.state();
            for report in &mut members {
                let run = state.runs().get(&report.key.run);
                let attempt = run.and_then(|run| run.last_attempt());
                let Some(attempt) = attempt.filter(|last| last.number != report.key.attempt) else {
                    continue;
                };
                if let Some(member) = attempt.members.get(report.key.member as usize) {
                    node = member.node.clone();
                }
                report.key.attempt = attempt.number;
                report.epoch = attempt.epoch;
            }
        }
        let actor = format!("agent:{node}");
        self.propose(
            m,
            actor,
            None,
            Command::Report(commands::Report { node, members }),
            asked,
        );
    }

    /// An agent speaks to the coordinator of its session.
    pub fn coordinator_hears(&mut self, m: usize, session: u64, machine: usize, message: Up) {
        let name = self.machines[machine].name();
        let now = self.instant();
        let leads = self.members[m].leads();
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if let Up::Hello { description, held } = message {
            if !leads || running.being_lost.contains(&name) {
                return self.close_session(session);
            }
            // A sign of life: it is not declared lost while its session opens.
            running.heard.insert(name.clone(), now);
            let command = Command::RegisterNode(commands::RegisterNode { description });
            let actor = format!("agent:{name}");
            return self.propose(m, actor, None, command, Asked::Hello { session, held });
        }
        if running.sessions.get(&machine) != Some(&session) {
            return self.close_session(session);
        }
        running.heard.insert(name, now);
        match message {
            Up::Hello { .. } => {}
            Up::Heartbeat { sent_boottime_us } => {
                self.send_down(session, Down::LeaseRenewed { sent_boottime_us });
            }
            Up::Report { sequence, members } => {
                let members = members.iter().filter_map(report).collect();
                self.propose_report(m, session, members, Asked::Report { session, sequence });
            }
        }
        self.plan(m);
    }

    fn open_session(&mut self, m: usize, session: u64, held: &[MemberKey]) {
        let Some(machine) = self.sessions.get(&session).map(|session| session.machine) else {
            return;
        };
        let name = self.machines[machine].name();
        let now = self.instant();
        if !self.members[m].leads() {
            return self.close_session(session);
        }
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        running.heard.insert(name.clone(), now);
        let older = running.sessions.insert(machine, session);
        let state = running.replica.state();
        let session_epoch = state.highest_epoch().0;
        let desired = everything(&state, &name, held);
        drop(state);
        if let Some(older) = older.filter(|older| *older != session) {
            self.close_session(older);
        }
        self.send_down(session, Down::Welcome { session_epoch });
        self.send_down(session, Down::Desired(Box::new(desired)));
    }

    pub fn tell_agents(&mut self, m: usize, concerned: &Concerned) {
        let Some(running) = &self.members[m].running else {
            return;
        };
        if running.sessions.is_empty() {
            return;
        }
        let sessions = running.sessions.clone();
        let messages = changes(&running.replica.state(), concerned);
        for (machine, session) in sessions {
            if let Some(desired) = messages.get(&self.machines[machine].name()) {
                self.send_down(session, Down::Desired(Box::new(desired.clone())));
            }
        }
    }

    /// A session has broken under a coordinator.
    pub fn coordinator_loses_session(&mut self, m: usize, machine: usize, session: u64) {
        let is_believed_dead = self.planted == Some(Defect::LostWithItsSession);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if running.sessions.get(&machine) != Some(&session) {
            return;
        }
        running.sessions.remove(&machine);
        if is_believed_dead && self.members[m].leads() {
            let node = self.machines[machine].name();
            self.as_leader(
                m,
                Command::LoseNode(commands::LoseNode {
                    node,
                    silent_since_us: None,
                }),
                Asked::Nobody,
            );
        }
    }

    pub fn look_at_leases(&mut self, m: usize) {
        let now = self.instant();
        let wall_us = self.members[m].wall_us(self.now_us);
        let Some(running) = &self.members[m].running else {
            return;
        };
        let Some(leading_since) = running.leading_since else {
            return;
        };
        let clock = LeaseClock {
            now,
            leading_since,
            silent_since_us: wall_us,
            lease: LEASE,
        };
        let heard_at = |name: &NodeName| running.heard.get(name).copied();
        let commands = due(&running.replica.state(), heard_at, &clock, wall_us);
        for command in commands {
            let id = self.members[m].id;
            let mut asked = Asked::Nobody;
            if let Command::LoseNode(commands::LoseNode { node, .. }) = &command {
                let running = self.members[m].running.as_mut();
                if !running.is_some_and(|running| running.being_lost.insert(node.clone())) {
                    continue;
                }
                asked = Asked::Loss(node.clone());
                let machine =
                    (0..self.machines.len()).find(|at| self.machines[*at].name() == *node);
                let running = self.members[m].running.as_mut();
                let session = running
                    .zip(machine)
                    .and_then(|(running, machine)| running.sessions.remove(&machine));
                if let Some(session) = session {
                    self.close_session(session);
                }
            }
            self.say(|| format!("member {id} proposes {command:?}"));
            self.as_leader(m, command, asked);
        }
    }

    /// Makes the group what the operator wants it to be, one change at a time.
    pub fn look_at_members(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let input = match next_step(&self.wanted, &running.replica.status()) {
            None => return,
            Some(Step::HandOver(to)) => Input::TransferLead { to },
            Some(Step::Change(change)) => {
                running.next_token += 1;
                let token = running.next_token;
                running.asked.insert(token, Asked::Nobody);
                Input::ChangeMembership { token, change }
            }
        };
        self.feed(m, input);
        self.pump(m);
    }

    /// Whether the group is what the operator wants it to be, as its leader sees it.
    pub fn is_group_whole(&self) -> bool {
        let running = self.members.iter().filter(|member| member.leads());
        let leader = running
            .filter_map(|member| member.running.as_ref())
            .max_by_key(|running| running.replica.term());
        leader.is_some_and(|leader| {
            let members = leader.replica.status().members;
            let voters = members.iter().filter(|one| one.is_voter);
            let voters: BTreeSet<u64> = voters.map(|one| one.id).collect();
            voters == self.wanted && members.len() == voters.len()
        })
    }

    /// Sends on what waits for the books. They take each record once, whoever sends it.
    pub fn export(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let state = running.replica.state();
        if running.is_exporting || state.outbox().is_empty() {
            return;
        }
        let records = state.outbox().iter().take(EXPORTED_AT_ONCE);
        let through = self.books.export(records, self.planted);
        drop(state);
        running.is_exporting = true;
        self.as_leader(
            m,
            Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through }),
            Asked::Books,
        );
    }

    /// Plans when the state has changed or the plan before said to look again.
    pub fn plan(&mut self, m: usize) {
        if !self.members[m].leads() {
            return;
        }
        let wall_us = self.members[m].wall_us(self.now_us);
        let now_us = self.now_us;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let index = running.replica.state().index();
        let is_due = running.plan_at_us.is_some_and(|at_us| at_us <= now_us);
        let is_put_off = running.plan_at_us.is_some_and(|at_us| at_us > now_us)
            && running.planned_index == index;
        if running.plans_under_way > 0 || is_put_off || (running.planned_index == index && !is_due)
        {
            return;
        }
        let state = running.replica.state();
        let wall_us = wall_us.max(state.time_us());
        let is_time_due = state.next_due_us().is_some_and(|due_us| due_us <= wall_us);
        let planted = self.planted;
        let in_the_way = planted.map_or_else(Vec::new, |planted| planted.in_the_way(&state));
        let plan = if in_the_way.is_empty() {
            running.planner.plan(&state, wall_us)
        } else {
            plan_without(&state, &in_the_way, wall_us)
        };
        let next_us = [plan.again_at_us, state.next_due_us()]
            .into_iter()
            .flatten()
            .min();
        drop(state);
        running.planned_index = index;
        running.plan_at_us =
            next_us.map(|at_us| now_us + at_us.saturating_sub(wall_us).max(REFUSED_AGAIN_US));
        let mut commands = Vec::new();
        if is_time_due {
            commands.push(Command::Tick);
        }
        if !plan.placements.is_empty() {
            commands.push(Command::Place(commands::Place {
                placements: plan.placements,
            }));
        }
        if !plan.preemptions.is_empty() {
            commands.push(Command::Preempt(commands::Preempt {
                preemptions: plan.preemptions,
            }));
        }
        running.plans_under_way += commands.len() as u32;
        let in_the_way = in_the_way.into_iter().filter(|_| !commands.is_empty());
        let (lifted, restored): (Vec<Command>, Vec<Command>) = in_the_way.unzip();
        for command in lifted {
            self.as_leader(m, command, Asked::Nobody);
        }
        for command in commands {
            self.as_leader(m, command, Asked::Plan);
        }
        for command in restored {
            self.as_leader(m, command, Asked::Nobody);
        }
    }

    pub fn member_is_asked(&mut self, m: usize, call: usize, request: Request) {
        let attempt = request.attempt;
        if self.members[m].running.is_none() {
            return;
        }
        match request.command {
            Some(mut command) => {
                if self.planted == Some(Defect::TagFilledIn)
                    && let Command::Submit(commands::Submit { spec, .. }) = &mut *command
                {
                    let team = spec.tags.entry("team".to_owned());
                    team.or_insert_with(|| "unknown".to_owned());
                }
                let asked = Asked::User { call, attempt };
                self.propose(m, "user:ana".to_owned(), Some(request.key), *command, asked);
            }
            None if self.planted == Some(Defect::StaleRead) => {
                self.answer_read(m, call, &request);
            }
            None => {
                let Some(running) = &mut self.members[m].running else {
                    return;
                };
                running.next_token += 1;
                let token = running.next_token;
                let asked = Asked::Read {
                    call,
                    attempt,
                    request,
                };
                running.asked.insert(token, asked);
                self.feed(m, Input::Read(token));
                self.pump(m);
            }
        }
        self.plan(m);
    }

    pub fn answer_reads(&mut self, m: usize, applied_index: u64) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let (ready, waiting) = std::mem::take(&mut running.reads)
            .into_iter()
            .partition(|(_, index)| *index <= applied_index);
        running.reads = waiting;
        let ready: Vec<(u64, u64)> = ready;
        for (token, _) in ready {
            let running = self.members[m].running.as_mut();
            let asked = running.and_then(|running| running.asked.remove(&token));
            if let Some(Asked::Read { call, request, .. }) = asked {
                self.answer_read(m, call, &request);
            }
        }
    }

    /// I12: a read sees everything that was acknowledged before it was asked.
    fn answer_read(&mut self, m: usize, call: usize, request: &Request) {
        let Some(running) = &self.members[m].running else {
            return;
        };
        let state = running.replica.state();
        let unseen = request
            .must_see
            .iter()
            .find(|run| !state.runs().contains_key(run));
        if let Some(run) = unseen {
            let seen = format!(
                "member {} reads, and does not know of {run}",
                self.members[m].id
            );
            self.judge.blame(self.now_us, "I12", seen);
        }
        drop(state);
        self.answer_user(m, call, request.attempt, Answer::Done(Vec::new()));
    }

    fn answer_user(&mut self, m: usize, call: usize, attempt: u32, answer: Answer) {
        if let Some(way_us) = self.way_us(Party::Member(m), Party::Users) {
            self.after(
                way_us,
                Happening::Answer {
                    call,
                    attempt,
                    answer,
                },
            );
        }
    }
}

/// A plan for a state where all of this is lifted: a planted defect.
fn plan_without(state: &State, in_the_way: &[(Command, Command)], now_us: u64) -> Plan {
    let mut state = state.clone();
    for (lifted, _) in in_the_way {
        let entry = Entry {
            stamp_us: now_us,
            actor: "leader".to_owned(),
            idempotency_key: None,
            command: lifted.clone(),
        };
        state.apply(state.index() + 1, &entry);
    }
    plan(&state, now_us)
}
