//! GPU nodes: the real core of the agent, processes that outlive it, and its session to whoever leads.
//!
//! Stands in for `agent/src/supervisor` and the launcher: what the agent records is on its disk
//! before it acts, and a process goes on when its agent dies.

use crate::Defect;
use crate::network::Party;
use crate::state::coordinators::MemberEvent;
use crate::state::nodes::{Down, MachineEvent, Process, Record, Session, Speaking, Up};
use crate::timing::LEASE;
use crate::world::{Happening, World};
use agent_core::{Action, Core, Exit, Key, Now, Observation, Signal};
use platform_spec::DeviceId;

/// A stream on which nothing is heard for so long is dead: the keep-alive of the real session.
const SILENCE_US: u64 = 10_000_000;
const WELCOME_TIMEOUT_US: u64 = 5_000_000;
const PAUSE_US: u64 = 100_000;

impl World {
    pub fn start_agent(&mut self, a: usize) {
        let machine = &mut self.machines[a];
        if machine.core.is_some() {
            return;
        }
        machine.life += 1;
        machine.session = None;
        machine.wake_us = None;
        machine.preparing.clear();
        let now = machine.now(self.now_us);
        let (epoch, lease) = machine.standing;
        let mut core = Core::new(epoch, lease);
        let mut actions = Vec::new();
        for (key, record) in &machine.records {
            let process = machine.processes.get(key);
            let process = process.filter(|_| self.planted != Some(Defect::ForgetfulAgent));
            let seen = match process {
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
            actions.extend(core.adopt(record.assignment.clone(), seen, record.cause.clone(), now));
        }
        machine.core = Some(core);
        self.agent_acts(a, actions);
        self.agent_later(a, PAUSE_US, MachineEvent::Connect);
    }

    fn agent_later(&mut self, a: usize, delay_us: u64, event: MachineEvent) {
        let life = self.machines[a].life;
        self.after(delay_us, Happening::Machine(a, life, event));
    }

    /// The agent is killed. What it started goes on.
    pub fn crash_agent(&mut self, a: usize) {
        self.machines[a].core = None;
        self.sessions_break_at(Party::Machine(a));
    }

    /// The node is switched off and on: nothing that ran there is left.
    pub fn reboot(&mut self, a: usize) {
        self.crash_agent(a);
        let machine = &mut self.machines[a];
        for (key, process) in &machine.processes {
            if process.exit.is_none() {
                self.judge.ends(*key);
            }
        }
        machine.processes.clear();
        machine.boot += 1;
        machine.booted_us = self.now_us;
        machine.description.boot_id = format!("boot-{}", machine.boot);
        machine.standing.1 = None;
    }

    pub fn machine_event(&mut self, a: usize, event: MachineEvent) {
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let Some(core) = &mut machine.core else {
            return;
        };
        let mut actions = Vec::new();
        match event {
            // Later than due where the process stood still.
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
            MachineEvent::Began(key) => {
                let started = machine.processes.get(&key);
                if let Some(process) = started.filter(|process| process.exit.is_none()) {
                    let observation = Observation::Running {
                        started_boottime_us: process.started_boottime_us,
                        at_us: now.wall_us,
                    };
                    actions = core.observe(key, observation, now);
                }
            }
            MachineEvent::Gone(key) => {
                let exit = machine
                    .processes
                    .get(&key)
                    .and_then(|process| process.exit.clone());
                if let Some((exit, at)) = exit {
                    actions = core.observe(key, Observation::Ended { exit, at }, now);
                }
            }
            MachineEvent::SessionGone(id) => {
                let is_ours = |speaking: &Speaking| speaking.id == id;
                if machine.session.as_ref().is_some_and(is_ours) {
                    machine.session = None;
                    self.agent_later(a, PAUSE_US, MachineEvent::Connect);
                }
            }
        }
        self.agent_acts(a, actions);
    }

    /// Asks the next coordinator for a session.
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
            held.retain(|report| !machine.ends_told.contains(&report.key));
        }
        let held = held
            .into_iter()
            .map(|report| agent::wire::report(report, String::new()))
            .collect();
        let mut description = Box::new(machine.description.clone());
        if self.planted == Some(Defect::DeviceListedTwice) {
            let mut again = description.devices[0].clone();
            again.id = DeviceId(format!("{}-again", again.id).into());
            description.devices.push(again);
        }
        self.sessions_opened += 1;
        let id = self.sessions_opened;
        machine.session = Some(Speaking {
            id,
            is_open: false,
            hello_boottime_us: machine.now(self.now_us).boottime_us,
            heard_us: self.now_us,
            beat_us: self.now_us,
        });
        self.sessions.insert(
            id,
            Session {
                machine: a,
                machine_life: machine.life,
                member,
                member_life: self.members[member].life,
                is_broken: self.members[member].running.is_none(),
                last_up_us: 0,
                last_down_us: 0,
            },
        );
        self.send_up(id, Up::Hello { description, held });
    }

    fn send_up(&mut self, id: u64, message: Up) {
        if let Some(delay_us) = self.on_session(id, true) {
            self.after(delay_us, Happening::Up(id, message));
        }
    }

    pub fn send_down(&mut self, id: u64, message: Down) {
        if let Some(delay_us) = self.on_session(id, false) {
            self.after(delay_us, Happening::Down(id, message));
        }
    }

    /// How long a message on a session takes, behind those before it. None gets through once one is lost.
    fn on_session(&mut self, id: u64, is_up: bool) -> Option<u64> {
        let session = self.sessions.get(&id)?;
        let machine = Party::Machine(session.machine);
        let member = Party::Member(session.member);
        let way_us = if is_up {
            self.way_us(machine, member)
        } else {
            self.way_us(member, machine)
        };
        let now_us = self.now_us;
        let session = self.sessions.get_mut(&id)?;
        let Some(way_us) = way_us.filter(|_| !session.is_broken) else {
            session.is_broken = true;
            return None;
        };
        let last_us = if is_up {
            &mut session.last_up_us
        } else {
            &mut session.last_down_us
        };
        *last_us = (now_us + way_us).max(*last_us + 1);
        Some(*last_us - now_us)
    }

    /// Ends a session. Each side learns of it, if anything reaches it.
    pub fn close_session(&mut self, id: u64) {
        let Some(session) = self.sessions.remove(&id) else {
            return;
        };
        let (machine, member) = (session.machine, session.member);
        if let Some(way_us) = self.way_us(Party::Member(member), Party::Machine(machine)) {
            let event = MachineEvent::SessionGone(id);
            self.after(
                way_us,
                Happening::Machine(machine, session.machine_life, event),
            );
        }
        if let Some(way_us) = self.way_us(Party::Machine(machine), Party::Member(member)) {
            let event = MemberEvent::SessionGone {
                machine,
                session: id,
            };
            self.after(
                way_us,
                Happening::Member(member, session.member_life, event),
            );
        }
    }

    /// A process is gone, and with it its ends of all streams.
    pub fn sessions_break_at(&mut self, party: Party) {
        let gone: Vec<u64> = self
            .sessions
            .iter()
            .filter(|(_, session)| {
                party == Party::Member(session.member) || party == Party::Machine(session.machine)
            })
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            self.close_session(id);
        }
    }

    pub fn hear_agent(&mut self, id: u64, message: Up) {
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        let (member, machine) = (session.member, session.machine);
        if self.members[member].life == session.member_life
            && self.members[member].running.is_some()
        {
            self.coordinator_hears(member, id, machine, message);
        }
    }

    pub fn hear_coordinator(&mut self, id: u64, message: Down) {
        let Some(session) = self.sessions.get(&id) else {
            return;
        };
        let (a, life) = (session.machine, session.machine_life);
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let (Some(core), Some(speaking)) = (&mut machine.core, &mut machine.session) else {
            return;
        };
        if machine.life != life || speaking.id != id {
            return;
        }
        speaking.heard_us = self.now_us;
        let mut actions = Vec::new();
        let is_stale = match message {
            Down::Welcome { session_epoch } => {
                speaking.is_open = true;
                let lease_ms = u64::try_from(LEASE.as_millis()).unwrap_or(u64::MAX);
                core.welcomed(session_epoch, lease_ms, speaking.hello_boottime_us)
                    .is_err()
            }
            Down::Desired(desired) => {
                let desired = agent::wire::desired(*desired);
                if self.planted == Some(Defect::StartedAgain) {
                    let told = desired.upsert.iter().map(|assignment| assignment.key);
                    let lives = |key: &Key| {
                        let process = machine.processes.get(key);
                        process.is_some_and(|process| process.exit.is_none())
                    };
                    actions.extend(told.filter(lives).map(Action::Start));
                }
                match core.desired(desired, now) {
                    Ok(owed) => {
                        actions.extend(owed);
                        false
                    }
                    Err(_) => true,
                }
            }
            Down::Acknowledged(sequence) => {
                core.acknowledged(sequence);
                false
            }
            Down::LeaseRenewed { sent_boottime_us } => {
                core.lease_renewed(sent_boottime_us);
                false
            }
        };
        machine.standing = (core.session_epoch(), core.lease());
        if is_stale {
            machine.session = None;
            self.close_session(id);
            self.agent_later(a, PAUSE_US, MachineEvent::Connect);
        }
        self.agent_acts(a, actions);
    }

    /// Does what the core says, then what is due: heartbeats, reports, the next look.
    fn agent_acts(&mut self, a: usize, mut actions: Vec<Action>) {
        let now = self.machines[a].now(self.now_us);
        let Some(core) = &mut self.machines[a].core else {
            return;
        };
        if self.planted == Some(Defect::UnfencedAgent) {
            core.lease_renewed(now.boottime_us);
        }
        actions.extend(core.tick(now));
        for action in actions {
            self.agent_does(a, action);
        }
        self.speak(a, now);
        let machine = &mut self.machines[a];
        let Some(core) = &machine.core else { return };
        let core_us = core.next_wake_us().map(|at_us| machine.virtual_us(at_us));
        let session_us = machine.session.as_ref().map(|speaking| {
            let limit_us = if speaking.is_open {
                SILENCE_US
            } else {
                WELCOME_TIMEOUT_US
            };
            let dead_us = speaking.heard_us + limit_us;
            if speaking.is_open {
                speaking.beat_us.min(dead_us)
            } else {
                dead_us
            }
        });
        let Some(next_us) = [core_us, session_us].into_iter().flatten().min() else {
            return;
        };
        // Without a session what is due to be reported waits for one; the look after it is enough.
        let next_us = next_us.max(self.now_us + 1_000);
        if machine.wake_us.is_none_or(|wake_us| next_us < wake_us) {
            machine.wake_us = Some(next_us);
            self.agent_later(a, next_us - self.now_us, MachineEvent::Wake);
        }
    }

    fn speak(&mut self, a: usize, now: Now) {
        let now_us = self.now_us;
        let machine = &mut self.machines[a];
        let (Some(core), Some(speaking)) = (&mut machine.core, &mut machine.session) else {
            return;
        };
        let id = speaking.id;
        let limit_us = if speaking.is_open {
            SILENCE_US
        } else {
            WELCOME_TIMEOUT_US
        };
        if now_us >= speaking.heard_us + limit_us {
            machine.session = None;
            self.close_session(id);
            return self.agent_later(a, PAUSE_US, MachineEvent::Connect);
        }
        if !speaking.is_open {
            return;
        }
        let mut messages = Vec::new();
        if now_us >= speaking.beat_us {
            let every_us = u64::try_from(LEASE.as_micros() / 6).unwrap_or(u64::MAX);
            speaking.beat_us = now_us + every_us;
            messages.push(Up::Heartbeat {
                sent_boottime_us: now.boottime_us,
            });
        }
        while let Some((sequence, mut reports)) = core.next_report(now) {
            if self.planted == Some(Defect::EndToldOnce) {
                let ends_told = &mut machine.ends_told;
                reports.retain(|report| report.end.is_none() || ends_told.insert(report.key));
            }
            let members = reports
                .into_iter()
                .map(|report| agent::wire::report(report, String::new()))
                .collect();
            messages.push(Up::Report { sequence, members });
        }
        for message in messages {
            self.send_up(id, message);
        }
    }

    fn agent_does(&mut self, a: usize, action: Action) {
        match action {
            Action::Prepare(key) => {
                let machine = &mut self.machines[a];
                let assignment = machine.core.as_ref().and_then(|core| core.assignment(key));
                if let Some(assignment) = assignment.cloned() {
                    let record = Record {
                        assignment,
                        cause: None,
                        boot: machine.boot,
                        is_started: false,
                    };
                    machine.records.insert(key, record);
                }
                machine.preparing.insert(key);
                let delay_us = self.random.u64(5_000..800_000);
                self.agent_later(a, delay_us, MachineEvent::Prepared(key));
            }
            Action::CancelPreparation(key) => {
                self.machines[a].preparing.remove(&key);
            }
            Action::Start(key) => self.launch(a, key),
            Action::Signal { key, signal, cause } => {
                if let Some(record) = self.machines[a].records.get_mut(&key) {
                    record.cause = Some(cause);
                }
                let (delay_us, exit) = match signal {
                    Signal::Kill => (5_000, Exit::Signaled { signal: 9 }),
                    // One in five has no ear for it.
                    Signal::Terminate if self.random.u8(0..5) > 0 => {
                        (self.random.u64(1_000..900_000), Exit::Exited { code: 143 })
                    }
                    Signal::Terminate | Signal::Warn(_) => return,
                };
                self.exit_after(a, key, delay_us, exit);
            }
            // Whatever is killed ends here.
            Action::Warn { .. } | Action::Ended(_) | Action::Note(_) | Action::Examine(_) => {}
            Action::Retire(key) => {
                let machine = &mut self.machines[a];
                machine.records.remove(&key);
                machine.processes.remove(&key);
            }
        }
    }

    fn launch(&mut self, a: usize, key: Key) {
        let machine = &mut self.machines[a];
        // A start is idempotent by its name.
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
        machine.processes.insert(
            key,
            Process {
                started_boottime_us,
                exit: None,
            },
        );
        let assignment = machine.core.as_ref().and_then(|core| core.assignment(key));
        let devices = assignment.map_or_else(Vec::new, |assignment| assignment.devices.clone());
        self.judge.begins(self.now_us, key, a, devices);
        self.agent_later(a, 1_000, MachineEvent::Began(key));
        // Some outlive a lease, and nothing keeps whoever waits for the end.
        let longest_us = match self.random.u8(0..4) {
            _ if self.has_healed => 2_000_000,
            0 => 40_000_000,
            _ => 8_000_000,
        };
        let duration_us = self.random.u64(100_000..longest_us);
        let code = i32::from(self.random.u8(0..10) == 0);
        self.exit_after(a, key, duration_us, Exit::Exited { code });
    }

    fn exit_after(&mut self, machine: usize, key: Key, delay_us: u64, exit: Exit) {
        let boot = self.machines[machine].boot;
        self.after(
            delay_us,
            Happening::Exit {
                machine,
                boot,
                key,
                exit,
            },
        );
    }

    pub fn process_ends(&mut self, a: usize, boot: u64, key: Key, exit: Exit) {
        let machine = &mut self.machines[a];
        let now = machine.now(self.now_us);
        let process = machine.processes.get_mut(&key);
        let Some(process) =
            process.filter(|process| process.exit.is_none() && boot == machine.boot)
        else {
            return;
        };
        process.exit = Some((exit, now));
        self.judge.ends(key);
        self.agent_later(a, 100, MachineEvent::Gone(key));
    }
}
