//! Simulated GPU nodes: the production agent core, its workload processes, and its session with the leader.
//!
//! Replaces `agent/src/supervisor` and the launcher. The agent persists its records before it acts, and processes
//! survive an agent crash.

use crate::Defect;
use crate::network::Endpoint;
use crate::state::coordinators::MemberEvent;
use crate::state::nodes::{
    AgentConnection, AgentMessage, AssignmentRecord, CoordinatorMessage, MachineEvent, Process,
    Program, Session,
};
use crate::timing::LEASE;
use crate::world::{SimEvent, World};
use agent_core::{Action, Core, Exit, Key, Now, Observation, Signal};
use platform_spec::DeviceId;

/// Idle time after which a session is considered dead, as with the production keep-alive.
const SESSION_TIMEOUT_US: u64 = 10_000_000;
const WELCOME_TIMEOUT_US: u64 = 5_000_000;
/// Time from SIGTERM to SIGKILL for a replica without open connections, as in `agent/src/supervisor/serving.rs`.
const REPLICA_EXIT_US: u64 = 30_000_000;
const KILLED: Exit = Exit::Signaled { signal: 9 };
const OVERDUE_POLL_US: u64 = 20_000;
const RECONNECT_DELAY_US: u64 = 100_000;

impl World {
    pub fn start_agent(&mut self, a: usize) {
        let machine = &mut self.machines[a];
        if machine.core.is_some() {
            return;
        }
        machine.incarnation += 1;
        machine.session = None;
        machine.wake_us = None;
        machine.preparing.clear();
        let now = machine.now(self.now_us);
        let (epoch, lease) = machine.epoch_and_lease;
        let mut core = Core::new(epoch, lease);
        let mut actions = Vec::new();
        for (key, record) in &machine.records {
            let process = machine.processes.get(key);
            let process = process.filter(|_| self.planted != Some(Defect::ForgetfulAgent));
            let observation = match process {
                Some(process) => Some(match &process.exit {
                    Some((exit, at)) => Observation::Ended {
                        exit: exit.clone(),
                        at: *at,
                    },
                    None => Observation::Running {
                        started_boottime_us: process.started_boottime_us,
                        at_us: now.wall_us,
                    },
                }),
                None if record.boot != machine.boot && record.is_started => {
                    Some(Observation::Ended {
                        exit: Exit::Lost {
                            message: "the node was rebooted".to_owned(),
                        },
                        at: now,
                    })
                }
                None => None,
            };
            actions.extend(core.adopt(
                record.assignment.clone(),
                observation,
                record.cause.clone(),
                now,
            ));
        }
        machine.core = Some(core);

        let programs = machine
            .processes
            .iter()
            .map(|(key, process)| (*key, process.program));
        for (key, program) in programs.collect::<Vec<_>>() {
            if let Program::Replica { ready_us } = program {
                self.schedule_agent_event(
                    a,
                    ready_us.saturating_sub(self.now_us),
                    MachineEvent::Probe(key),
                );
            }
        }
        self.step_agent(a, actions);
        self.schedule_agent_event(a, RECONNECT_DELAY_US, MachineEvent::Connect);
    }

    pub(super) fn schedule_agent_event(&mut self, a: usize, delay_us: u64, event: MachineEvent) {
        let incarnation = self.machines[a].incarnation;
        self.schedule(delay_us, SimEvent::Machine(a, incarnation, event));
    }

    /// Kills the agent. Its workload processes keep running.
    pub fn crash_agent(&mut self, a: usize) {
        self.machines[a].core = None;
        self.close_sessions_of(Endpoint::Machine(a));
    }

    /// Reboots the node, killing the agent and all workload processes.
    pub fn reboot(&mut self, a: usize) {
        self.crash_agent(a);
        let machine = &mut self.machines[a];
        for (key, process) in &machine.processes {
            if process.exit.is_none() {
                self.oracle.process_exited(*key);
            }
        }
        machine.processes.clear();
        machine.boot += 1;
        machine.booted_us = self.now_us;
        machine.description.boot_id = format!("boot-{}", machine.boot);
        machine.epoch_and_lease.1 = None;
    }

    pub fn handle_machine_event(&mut self, a: usize, event: MachineEvent) {
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let Some(core) = &mut machine.core else {
            return;
        };
        let mut actions = Vec::new();
        match event {
            // Accept overdue timers too, because a timer fires late if the agent was paused.
            MachineEvent::Wake if machine.wake_us.is_some_and(|due_us| due_us <= self.now_us) => {
                machine.wake_us = None;
            }
            MachineEvent::Wake => return,
            MachineEvent::Connect => self.connect(a),
            MachineEvent::Prepared(key) => {
                if machine.preparing.remove(&key) {
                    let fails = !self.has_healed && self.random.u8(0..100) < 3;
                    let observation = if fails {
                        Observation::LaunchFailed {
                            message: "no such file".to_owned(),
                            node_fault: self.random.bool(),
                        }
                    } else {
                        Observation::Prepared
                    };
                    actions = core.observe(key, observation, now);
                }
            }
            MachineEvent::Started(key) => {
                let started = machine.processes.get(&key);
                if let Some(process) = started.filter(|process| process.exit.is_none()) {
                    let observation = Observation::Running {
                        started_boottime_us: process.started_boottime_us,
                        at_us: now.wall_us,
                    };
                    actions = core.observe(key, observation, now);
                }
            }
            MachineEvent::Probe(key) => {
                let process = machine.processes.get(&key);
                if process.is_some_and(|process| process.answers(self.now_us)) {
                    core.set_endpoint(key, format!("unix:/{key}"));
                } else {
                    core.set_endpoint(key, String::new());
                    core.set_unready_reason(key, "the probe timed out".to_owned());
                }
            }
            MachineEvent::Exited(key) => {
                let exit = machine
                    .processes
                    .get(&key)
                    .and_then(|process| process.exit.clone());
                if let Some((exit, at)) = exit {
                    actions = core.observe(key, Observation::Ended { exit, at }, now);
                }
            }
            MachineEvent::SessionGone(id) => {
                let is_ours = |connection: &AgentConnection| connection.id == id;
                if machine.session.as_ref().is_some_and(is_ours) {
                    machine.session = None;
                    self.schedule_agent_event(a, RECONNECT_DELAY_US, MachineEvent::Connect);
                }
            }
        }
        self.step_agent(a, actions);
    }

    /// Opens a session with the next coordinator in round-robin order.
    fn connect(&mut self, a: usize) {
        let member = self.machines[a].next_member % self.members.len();
        let machine = &mut self.machines[a];
        machine.next_member += 1;
        let Some(core) = &mut machine.core else {
            return;
        };
        if machine.session.is_some() {
            return;
        }
        let mut held = core.hello();
        if self.planted == Some(Defect::EndToldOnce) {
            held.retain(|report| !machine.reported_ends.contains(&report.key));
        }
        let held = held
            .into_iter()
            .map(|report| agent::wire::report(report, String::new()))
            .collect();
        let mut description = Box::new(machine.description.clone());
        if self.planted == Some(Defect::DeviceListedTwice) {
            let mut duplicate = description.devices[0].clone();
            duplicate.id = DeviceId(format!("{}-again", duplicate.id).into());
            description.devices.push(duplicate);
        }
        self.sessions_opened += 1;
        let id = self.sessions_opened;
        machine.session = Some(AgentConnection {
            id,
            is_open: false,
            hello_boottime_us: machine.now(self.now_us).boottime_us,
            last_received_us: self.now_us,
            next_heartbeat_us: self.now_us,
        });
        self.sessions.insert(
            id,
            Session {
                machine: a,
                machine_incarnation: machine.incarnation,
                member,
                member_incarnation: self.members[member].incarnation,
                is_broken: self.members[member].running.is_none(),
                last_up_us: 0,
                last_down_us: 0,
            },
        );
        self.send_to_coordinator(id, AgentMessage::Hello { description, held });
    }

    fn send_to_coordinator(&mut self, id: u64, message: AgentMessage) {
        if let Some(delay_us) = self.session_delay_us(id, true) {
            self.schedule(delay_us, SimEvent::ToCoordinator(id, message));
        }
    }

    pub fn send_to_agent(&mut self, id: u64, message: CoordinatorMessage) {
        if let Some(delay_us) = self.session_delay_us(id, false) {
            self.schedule(delay_us, SimEvent::ToAgent(id, message));
        }
    }

    /// Returns a delivery delay that preserves message order, or `None` once the session has lost a message.
    fn session_delay_us(&mut self, id: u64, to_coordinator: bool) -> Option<u64> {
        let session = self.sessions.get(&id)?;
        let machine = Endpoint::Machine(session.machine);
        let member = Endpoint::Member(session.member);
        let latency_us = if to_coordinator {
            self.link_delay_us(machine, member)
        } else {
            self.link_delay_us(member, machine)
        };
        let now_us = self.now_us;
        let session = self.sessions.get_mut(&id)?;
        let Some(latency_us) = latency_us.filter(|_| !session.is_broken) else {
            session.is_broken = true;
            return None;
        };
        let last_us = if to_coordinator {
            &mut session.last_up_us
        } else {
            &mut session.last_down_us
        };
        *last_us = (now_us + latency_us).max(*last_us + 1);
        Some(*last_us - now_us)
    }

    /// Closes a session and notifies each side that is reachable.
    pub fn close_session(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        let (machine, member) = (session.machine, session.member);
        if let Some(latency_us) =
            self.link_delay_us(Endpoint::Member(member), Endpoint::Machine(machine))
        {
            let event = MachineEvent::SessionGone(id);
            self.schedule(
                latency_us,
                SimEvent::Machine(machine, session.machine_incarnation, event),
            );
        }
        if let Some(latency_us) =
            self.link_delay_us(Endpoint::Machine(machine), Endpoint::Member(member))
        {
            let event = MemberEvent::SessionGone {
                machine,
                session: id,
            };
            self.schedule(
                latency_us,
                SimEvent::Member(member, session.member_incarnation, event),
            );
        }
    }

    pub fn close_sessions_of(&mut self, endpoint: Endpoint) {
        let gone: Vec<u64> = self
            .sessions
            .iter()
            .filter(|(_, session)| {
                endpoint == Endpoint::Member(session.member)
                    || endpoint == Endpoint::Machine(session.machine)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.close_session(id);
        }
    }

    pub fn deliver_to_coordinator(&mut self, id: u64, message: AgentMessage) {
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        let (member, machine) = (session.member, session.machine);
        if self.members[member].incarnation == session.member_incarnation
            && self.members[member].running.is_some()
        {
            self.handle_agent_message(member, id, machine, message);
        }
    }

    pub fn deliver_to_agent(&mut self, id: u64, message: CoordinatorMessage) {
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        let (a, incarnation) = (session.machine, session.machine_incarnation);
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let (Some(core), Some(connection)) = (&mut machine.core, &mut machine.session) else {
            return;
        };
        if machine.incarnation != incarnation || connection.id != id {
            return;
        }
        connection.last_received_us = self.now_us;
        let mut actions = Vec::new();
        let is_stale = match message {
            CoordinatorMessage::Welcome { session_epoch } => {
                connection.is_open = true;
                let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
                core.on_welcome(session_epoch, lease_ms, connection.hello_boottime_us)
                    .is_err()
            }
            CoordinatorMessage::Desired(desired) => {
                let desired = agent::wire::desired(*desired);
                if self.planted == Some(Defect::StartedAgain) {
                    let assigned = desired.upsert.iter().map(|assignment| assignment.key);
                    let is_alive = |key: &Key| {
                        let process = machine.processes.get(key);
                        process.is_some_and(|process| process.exit.is_none())
                    };
                    actions.extend(assigned.filter(is_alive).map(Action::Start));
                }
                match core.apply_desired(desired, now) {
                    Ok(new_actions) => {
                        actions.extend(new_actions);
                        false
                    }
                    Err(_) => true,
                }
            }
            CoordinatorMessage::Acknowledged(sequence) => {
                core.acknowledge(sequence);
                false
            }
            CoordinatorMessage::LeaseRenewed { sent_boottime_us } => {
                core.renew_lease(sent_boottime_us);
                false
            }
        };
        machine.epoch_and_lease = (core.session_epoch(), core.lease());
        if is_stale {
            machine.session = None;
            self.close_session(id);
            self.schedule_agent_event(a, RECONNECT_DELAY_US, MachineEvent::Connect);
        }
        self.step_agent(a, actions);
    }

    /// Executes the agent core's actions, sends due heartbeats and reports, and schedules the agent's next wake-up.
    fn step_agent(&mut self, a: usize, mut actions: Vec<Action>) {
        let now = self.machines[a].now(self.now_us);
        let Some(core) = &mut self.machines[a].core else {
            return;
        };
        if self.planted == Some(Defect::UnfencedAgent) {
            core.renew_lease(now.boottime_us);
        }
        actions.extend(core.tick(now));
        for action in actions {
            self.execute_action(a, action);
        }
        self.poll_session(a, now);
        let machine = &mut self.machines[a];
        let Some(core) = &machine.core else { return };
        let core_us = core.next_wake_us().map(|at_us| machine.virtual_us(at_us));
        let session_us = machine.session.as_ref().map(|connection| {
            let limit_us = if connection.is_open {
                SESSION_TIMEOUT_US
            } else {
                WELCOME_TIMEOUT_US
            };
            let dead_us = connection.last_received_us + limit_us;
            if connection.is_open {
                connection.next_heartbeat_us.min(dead_us)
            } else {
                dead_us
            }
        });
        let Some(next_us) = [core_us, session_us].into_iter().flatten().min() else {
            return;
        };
        // Reports stay overdue while there is no session, so wait to avoid spinning.
        let next_us = if next_us > self.now_us {
            next_us
        } else {
            self.now_us + OVERDUE_POLL_US
        };
        if machine.wake_us.is_none_or(|wake_us| next_us < wake_us) {
            machine.wake_us = Some(next_us);
            self.schedule_agent_event(a, next_us - self.now_us, MachineEvent::Wake);
        }
    }

    fn poll_session(&mut self, a: usize, now: Now) {
        let now_us = self.now_us;
        let machine = &mut self.machines[a];
        let (Some(core), Some(connection)) = (&mut machine.core, &mut machine.session) else {
            return;
        };
        let id = connection.id;
        let limit_us = if connection.is_open {
            SESSION_TIMEOUT_US
        } else {
            WELCOME_TIMEOUT_US
        };
        if now_us >= connection.last_received_us + limit_us {
            machine.session = None;
            self.close_session(id);
            return self.schedule_agent_event(a, RECONNECT_DELAY_US, MachineEvent::Connect);
        }
        if !connection.is_open {
            return;
        }
        let mut messages = Vec::new();
        if now_us >= connection.next_heartbeat_us {
            let interval_us = u64::try_from(LEASE.as_micros() / 6).unwrap_or(u64::MAX);
            connection.next_heartbeat_us = now_us + interval_us;
            messages.push(AgentMessage::Heartbeat {
                sent_boottime_us: now.boottime_us,
            });
        }
        while let Some((sequence, mut reports)) = core.next_report(now) {
            if self.planted == Some(Defect::EndToldOnce) {
                let reported_ends = &mut machine.reported_ends;
                reports.retain(|report| report.end.is_none() || reported_ends.insert(report.key));
            }
            let members = reports
                .into_iter()
                .map(|report| agent::wire::report(report, String::new()))
                .collect();
            messages.push(AgentMessage::Report { sequence, members });
        }
        for message in messages {
            self.send_to_coordinator(id, message);
        }
    }

    fn execute_action(&mut self, a: usize, action: Action) {
        match action {
            Action::Prepare(key) => {
                let machine = &mut self.machines[a];
                let assignment = machine.core.as_ref().and_then(|core| core.assignment(key));
                if let Some(assignment) = assignment.cloned() {
                    let record = AssignmentRecord {
                        assignment,
                        cause: None,
                        boot: machine.boot,
                        is_started: false,
                    };
                    machine.records.insert(key, record);
                }
                machine.preparing.insert(key);
                let delay_us = self.random.u64(5_000..800_000);
                self.schedule_agent_event(a, delay_us, MachineEvent::Prepared(key));
            }
            Action::CancelPreparation(key) => {
                self.machines[a].preparing.remove(&key);
            }
            Action::Start(key) => self.launch(a, key),
            Action::Signal { key, signal, cause } => {
                if let Some(record) = self.machines[a].records.get_mut(&key) {
                    record.cause = Some(cause);
                }
                match signal {
                    Signal::Kill => self.exit_after(a, key, 5_000, KILLED),
                    Signal::Terminate => self.terminate(a, key),
                    Signal::Warn(_) => {}
                }
            }
            // SIGKILL always succeeds in the simulation, so there are no stuck processes to examine.
            Action::Warn { .. }
            | Action::Ended(_)
            | Action::WriteNotice(_)
            | Action::RecordTimeLimit { .. }
            | Action::CheckHung(_) => {}
            Action::Retire(key) => {
                let machine = &mut self.machines[a];
                machine.records.remove(&key);
                machine.processes.remove(&key);
            }
        }
    }

    fn terminate(&mut self, a: usize, key: Key) {
        let machine = &mut self.machines[a];
        let Some(process) = machine.processes.get_mut(&key) else {
            return;
        };

        // One process in five ignores SIGTERM. Endless ones stop doing so after the faults, because each would add a
        // whole grace period to the simulation.
        let obeys = match std::mem::replace(&mut process.program, Program::Endless) {
            Program::Hung { .. } => false,
            Program::Endless | Program::Replica { .. } if self.has_healed => true,
            _ => self.random.u8(0..5) > 0,
        };
        if obeys {
            let delay_us = self.random.u64(1_000..900_000);
            self.exit_after(a, key, delay_us, Exit::Exited { code: 143 });
        } else if machine
            .records
            .get(&key)
            .is_some_and(|record| record.assignment.workload.serves)
        {
            self.exit_after(a, key, REPLICA_EXIT_US, KILLED);
        }
    }

    fn launch(&mut self, a: usize, key: Key) {
        let machine = &mut self.machines[a];
        // Do not start a second process for the same key, unless the test has injected that bug.
        let starts_again = matches!(
            self.planted,
            Some(Defect::ForgetfulAgent | Defect::StartedAgain)
        );
        if machine.processes.contains_key(&key) && !starts_again {
            return;
        }
        if let Some(record) = machine.records.get_mut(&key) {
            record.is_started = true;
        }
        let started_boottime_us = machine.now(self.now_us).boottime_us;
        let program = self.start_program(a, key);
        let machine = &mut self.machines[a];
        machine.processes.insert(
            key,
            Process {
                started_boottime_us,
                exit: None,
                program,
            },
        );
        let assignment = machine.core.as_ref().and_then(|core| core.assignment(key));
        let devices = assignment.map_or_else(Vec::new, |assignment| assignment.devices.clone());
        self.oracle.process_started(self.now_us, key, a, devices);
        self.schedule_agent_event(a, 1_000, MachineEvent::Started(key));
    }

    pub(super) fn start_batch_program(&mut self, a: usize, key: Key) -> Program {
        // Some processes outlast a node's lease. Once all faults are repaired, keep them short to end the simulation.
        let max_duration_us = match self.random.u8(0..4) {
            _ if self.has_healed => 2_000_000,
            0 => 40_000_000,
            _ => 8_000_000,
        };
        let duration_us = self.random.u64(100_000..max_duration_us);
        let code = i32::from(self.random.u8(0..10) == 0);
        self.exit_after(a, key, duration_us, Exit::Exited { code });
        Program::Batch
    }

    pub(super) fn exit_after(&mut self, machine: usize, key: Key, delay_us: u64, exit: Exit) {
        let boot = self.machines[machine].boot;
        self.schedule(
            delay_us,
            SimEvent::Exit {
                machine,
                boot,
                key,
                exit,
            },
        );
    }

    pub fn handle_process_exit(&mut self, a: usize, boot: u64, key: Key, exit: Exit) {
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let process = machine.processes.get_mut(&key);
        let Some(process) =
            process.filter(|process| process.exit.is_none() && boot == machine.boot)
        else {
            return;
        };
        process.exit = Some((exit, now));
        self.oracle.process_exited(key);
        self.schedule_agent_event(a, 100, MachineEvent::Exited(key));
    }
}
