//! Leader tasks: proposing user and agent requests, lease expiry, dispatch and scheduling. The decisions come from
//! production code, and only the loops that drive it are simulated.

use crate::Defect;
use crate::network::Endpoint;
use crate::state::coordinators::PendingRequest;
use crate::state::nodes::{AgentMessage, CoordinatorMessage};
use crate::state::users::{Request, Response};
use crate::timing::LEASE;
use crate::world::{SimEvent, World};
use coordinator::leader::leases::{LeaseClock, due_commands};
use coordinator::leader::membership::{MembershipStep, next_step};
use coordinator_core::commands::{self, Command, Entry, RankReport};
use coordinator_core::state::{Event, State};
use coordinator_replica::Input;
use coordinator_scheduler::{Plan, plan};
use coordinator_services::agents::convert::report;
use coordinator_services::agents::dispatch::{AffectedRuns, desired_changes, full_state};
use platform_spec::{NodeName, RankKey};
use std::collections::BTreeSet;

/// Delay before planning again after a whole plan was rejected, as in the production scheduler loop.
const REPLAN_DELAY_US: u64 = 100_000;
const EXPORT_BATCH_SIZE: usize = 64;

impl World {
    fn propose(
        &mut self,
        m: usize,
        actor: String,
        idempotency_key: Option<String>,
        command: Command,
        pending: PendingRequest,
    ) {
        let wall_us = self.members[m].wall_us(self.now_us);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let stamp_us = running.stamp_us.max(wall_us);
        running.stamp_us = stamp_us;
        running.next_token += 1;
        let token = running.next_token;
        running.pending.insert(token, pending);
        let entry = Box::new(Entry {
            stamp_us,
            actor,
            idempotency_key,
            command,
        });
        self.feed(m, Input::Propose { token, entry });
        self.process_effects(m);
    }

    pub(super) fn propose_as_leader(
        &mut self,
        m: usize,
        command: Command,
        pending: PendingRequest,
    ) {
        self.propose(m, "leader".to_owned(), None, command, pending);
    }

    pub fn resolve(
        &mut self,
        m: usize,
        pending: PendingRequest,
        result: Result<Vec<Event>, Response>,
    ) {
        match pending {
            PendingRequest::User { call, attempt } | PendingRequest::Read { call, attempt, .. } => {
                let response = result.map_or_else(|response| response, Response::Applied);
                self.respond_to_user(m, call, attempt, response);
            }
            PendingRequest::Hello { session, held } if result.is_ok() => {
                let reports: Vec<_> = held.iter().filter_map(report).collect();
                let keys: Vec<RankKey> = reports.iter().map(|report| report.key).collect();
                if reports.is_empty() {
                    return self.open_session(m, session, &keys);
                }
                self.propose_report(m, session, reports, PendingRequest::Held { session, keys });
            }
            PendingRequest::Held { session, keys } if result.is_ok() => {
                self.open_session(m, session, &keys)
            }
            PendingRequest::Report { session, sequence } if result.is_ok() => {
                self.send_to_agent(session, CoordinatorMessage::Acknowledged(sequence));
            }
            PendingRequest::Hello { session, .. }
            | PendingRequest::Held { session, .. }
            | PendingRequest::Report { session, .. } => self.close_session(session),
            PendingRequest::Plan => {
                let rejected = !result.is_ok_and(|events| events.iter().any(Event::is_change));
                let now_us = self.now_us;
                if let Some(running) = &mut self.members[m].running {
                    running.plans_in_flight -= 1;
                    if rejected {
                        running.plan_at_us = Some(now_us + REPLAN_DELAY_US);
                    }
                }
            }
            PendingRequest::Export => {
                if let Some(running) = &mut self.members[m].running {
                    running.is_exporting = false;
                }
            }
            PendingRequest::NodeLoss(node) => {
                if let Some(running) = &mut self.members[m].running {
                    running.being_lost.remove(&node);
                }
            }
            PendingRequest::Detached => {}
        }
    }

    fn propose_report(
        &mut self,
        m: usize,
        session: u64,
        mut members: Vec<RankReport>,
        pending: PendingRequest,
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
            pending,
        );
    }

    /// Handles a hello, heartbeat or report received on an agent session.
    pub fn handle_agent_message(
        &mut self,
        m: usize,
        session: u64,
        machine: usize,
        message: AgentMessage,
    ) {
        let name = self.machines[machine].name();
        let now = self.instant();
        let leads = self.members[m].is_leader();
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if let AgentMessage::Hello { description, held } = message {
            if !leads || running.being_lost.contains(&name) {
                return self.close_session(session);
            }
            // Count the agent's hello message as a heartbeat, so that the node is not declared lost during the
            // handshake.
            running.last_seen.insert(name.clone(), now);
            let command = Command::RegisterNode(commands::RegisterNode { description });
            let actor = format!("agent:{name}");
            return self.propose(
                m,
                actor,
                None,
                command,
                PendingRequest::Hello { session, held },
            );
        }
        if running.sessions.get(&machine) != Some(&session) {
            return self.close_session(session);
        }
        running.last_seen.insert(name, now);
        match message {
            AgentMessage::Hello { .. } => {}
            AgentMessage::Heartbeat { sent_boottime_us } => {
                self.send_to_agent(
                    session,
                    CoordinatorMessage::LeaseRenewed { sent_boottime_us },
                );
            }
            AgentMessage::Report { sequence, members } => {
                let members = members.iter().filter_map(report).collect();
                self.propose_report(
                    m,
                    session,
                    members,
                    PendingRequest::Report { session, sequence },
                );
            }
        }
        self.plan(m);
    }

    fn open_session(&mut self, m: usize, session: u64, held: &[RankKey]) {
        let Some(machine) = self.sessions.get(&session).map(|session| session.machine) else {
            return;
        };
        let name = self.machines[machine].name();
        let now = self.instant();
        if !self.members[m].is_leader() {
            return self.close_session(session);
        }
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        running.last_seen.insert(name.clone(), now);
        let older = running.sessions.insert(machine, session);
        let state = running.replica.state();
        let session_epoch = state.highest_epoch().0;
        let desired = full_state(&state, &name, held);
        drop(state);
        if let Some(older) = older.filter(|older| *older != session) {
            self.close_session(older);
        }
        self.send_to_agent(session, CoordinatorMessage::Welcome { session_epoch });
        self.send_to_agent(session, CoordinatorMessage::Desired(Box::new(desired)));
    }

    pub fn notify_agents(&mut self, m: usize, affected: &AffectedRuns) {
        let Some(running) = &self.members[m].running else {
            return;
        };
        if running.sessions.is_empty() {
            return;
        }
        let sessions = running.sessions.clone();
        let messages = desired_changes(&running.replica.state(), affected);
        for (machine, session) in sessions {
            if let Some(desired) = messages.get(&self.machines[machine].name()) {
                self.send_to_agent(
                    session,
                    CoordinatorMessage::Desired(Box::new(desired.clone())),
                );
            }
        }
    }

    /// Removes a closed agent session from a coordinator.
    pub fn handle_session_loss(&mut self, m: usize, machine: usize, session: u64) {
        let is_believed_dead = self.planted == Some(Defect::LostWithItsSession);
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        if running.sessions.get(&machine) != Some(&session) {
            return;
        }
        running.sessions.remove(&machine);
        if is_believed_dead && self.members[m].is_leader() {
            let node = self.machines[machine].name();
            self.propose_as_leader(
                m,
                Command::LoseNode(commands::LoseNode {
                    node,
                    silent_since_us: None,
                }),
                PendingRequest::Detached,
            );
        }
    }

    pub fn check_leases(&mut self, m: usize) {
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
        let last_seen = |name: &NodeName| running.last_seen.get(name).copied();
        let commands = due_commands(&running.replica.state(), last_seen, &clock, wall_us);
        for command in commands {
            let id = self.members[m].id;
            let mut pending = PendingRequest::Detached;
            if let Command::LoseNode(commands::LoseNode { node, .. }) = &command {
                let running = self.members[m].running.as_mut();
                if !running.is_some_and(|running| running.being_lost.insert(node.clone())) {
                    continue;
                }
                pending = PendingRequest::NodeLoss(node.clone());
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
            self.log_line(|| format!("member {id} proposes {command:?}"));
            self.propose_as_leader(m, command, pending);
        }
    }

    /// Moves the Raft membership one step towards the coordinators in `desired_members`.
    pub fn reconcile_membership(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let input = match next_step(&self.desired_members, &running.replica.status()) {
            None => return,
            Some(MembershipStep::TransferLeadership(to)) => Input::TransferLeader { to },
            Some(MembershipStep::Change(change)) => {
                running.next_token += 1;
                let token = running.next_token;
                running.pending.insert(token, PendingRequest::Detached);
                Input::ChangeMembership { token, change }
            }
        };
        self.feed(m, input);
        self.process_effects(m);
    }

    /// Returns whether the Raft membership, as the leader sees it, matches `desired_members`.
    pub fn is_membership_converged(&self) -> bool {
        let running = self.members.iter().filter(|member| member.is_leader());
        let leader = running
            .filter_map(|member| member.running.as_ref())
            .max_by_key(|running| running.replica.term());
        leader.is_some_and(|leader| {
            let members = leader.replica.status().members;
            let voters = members.iter().filter(|one| one.is_voter);
            let voters: BTreeSet<u64> = voters.map(|one| one.id).collect();
            voters == self.desired_members && members.len() == voters.len()
        })
    }

    /// Exports a batch of outbox records to the accounting database, which deduplicates them across leaders.
    pub fn export(&mut self, m: usize) {
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let state = running.replica.state();
        if running.is_exporting || state.outbox().is_empty() {
            return;
        }
        let records = state.outbox().iter().take(EXPORT_BATCH_SIZE);
        let through = self.ledger.export(records, self.planted);
        drop(state);
        running.is_exporting = true;
        self.propose_as_leader(
            m,
            Command::AcknowledgeOutbox(commands::AcknowledgeOutbox { through }),
            PendingRequest::Export,
        );
    }

    /// Runs the scheduler if the state has changed or the previous plan's wake-up time has passed.
    pub fn plan(&mut self, m: usize) {
        if !self.members[m].is_leader() {
            return;
        }
        let wall_us = self.members[m].wall_us(self.now_us);
        let now_us = self.now_us;
        let Some(running) = &mut self.members[m].running else {
            return;
        };
        let index = running.replica.state().index();
        let is_due = running.plan_at_us.is_some_and(|at_us| at_us <= now_us);
        let is_deferred = running.plan_at_us.is_some_and(|at_us| at_us > now_us)
            && running.planned_index == index;
        if running.plans_in_flight > 0 || is_deferred || (running.planned_index == index && !is_due)
        {
            return;
        }
        let state = running.replica.state();
        let wall_us = wall_us.max(state.time_us());
        let is_time_due = state.next_due_us().is_some_and(|due_us| due_us <= wall_us);
        let planted = self.planted;
        let bypasses = planted.map_or_else(Vec::new, |planted| planted.bypass_commands(&state));
        let plan = if bypasses.is_empty() {
            running.planner.plan(&state, wall_us)
        } else {
            plan_with_bypasses(&state, &bypasses, wall_us)
        };
        let next_us = [plan.replan_at_us, state.next_due_us()]
            .into_iter()
            .flatten()
            .min();
        drop(state);
        running.planned_index = index;
        running.plan_at_us =
            next_us.map(|at_us| now_us + at_us.saturating_sub(wall_us).max(REPLAN_DELAY_US));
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
        running.plans_in_flight += commands.len() as u32;
        let bypasses = bypasses.into_iter().filter(|_| !commands.is_empty());
        let (lifted, restored): (Vec<Command>, Vec<Command>) = bypasses.unzip();
        for command in lifted {
            self.propose_as_leader(m, command, PendingRequest::Detached);
        }
        for command in commands {
            self.propose_as_leader(m, command, PendingRequest::Plan);
        }
        for command in restored {
            self.propose_as_leader(m, command, PendingRequest::Detached);
        }
    }

    pub fn handle_user_request(&mut self, m: usize, call: usize, request: Request) {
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
                let pending = PendingRequest::User { call, attempt };
                self.propose(
                    m,
                    "user:ana".to_owned(),
                    Some(request.key),
                    *command,
                    pending,
                );
            }
            None if self.planted == Some(Defect::StaleRead) => {
                self.serve_read(m, call, &request);
            }
            None => {
                let Some(running) = &mut self.members[m].running else {
                    return;
                };
                running.next_token += 1;
                let token = running.next_token;
                let pending = PendingRequest::Read {
                    call,
                    attempt,
                    request,
                };
                running.pending.insert(token, pending);
                self.feed(m, Input::Read(token));
                self.process_effects(m);
            }
        }
        self.plan(m);
    }

    pub fn serve_ready_reads(&mut self, m: usize, applied_index: u64) {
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
            let pending = running.and_then(|running| running.pending.remove(&token));
            if let Some(PendingRequest::Read { call, request, .. }) = pending {
                self.serve_read(m, call, &request);
            }
        }
    }

    /// Serves a read and checks invariant I12: a read sees every write that was acknowledged before the read began.
    fn serve_read(&mut self, m: usize, call: usize, request: &Request) {
        let Some(running) = &self.members[m].running else {
            return;
        };
        let state = running.replica.state();
        let unseen = request
            .must_see
            .iter()
            .find(|run| !state.runs().contains_key(run));
        if let Some(run) = unseen {
            let violation = format!("stale read: member {} is missing {run}", self.members[m].id);
            self.oracle.record_violation(self.now_us, "I12", violation);
        }
        drop(state);
        self.respond_to_user(m, call, request.attempt, Response::Applied(Vec::new()));
    }

    fn respond_to_user(&mut self, m: usize, call: usize, attempt: u32, response: Response) {
        if let Some(latency_us) = self.link_delay_us(Endpoint::Member(m), Endpoint::Users) {
            self.schedule(
                latency_us,
                SimEvent::Response {
                    call,
                    attempt,
                    response,
                },
            );
        }
    }
}

/// Simulates a scheduler that ignores quotas or budgets, by planning on a copy of the state without them.
fn plan_with_bypasses(state: &State, bypasses: &[(Command, Command)], now_us: u64) -> Plan {
    let mut state = state.clone();
    for (lifted, _) in bypasses {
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
