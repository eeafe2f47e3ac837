//! The simulation's event queue and main loop.
//!
//! Architecture invariant: nothing depends on real time, threads or unseeded randomness. The same seed always gives the
//! same `Outcome::trace`.

use crate::disk::Disk;
use crate::ledger::Ledger;
use crate::network::{Endpoint, Network};
use crate::oracle::Oracle;
use crate::state::coordinators::{Member, MemberEvent};
use crate::state::faults::Fault;
use crate::state::files::Files;
use crate::state::nodes::{AgentMessage, CoordinatorMessage, Machine, MachineEvent, Session};
use crate::state::serving::{Serving, Stage};
use crate::state::users::{Call, Request, Response};
use crate::state::watchers::{WatchUpdate, Watcher};
use crate::timing::{FAULT_PHASE_US, STAGE_TIMEOUT_US};
use crate::{Defect, Violation};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

pub const MEMBERS: usize = 3;
pub const MACHINES: usize = 4;
const MAX_LOG_LINES: usize = 2_000;

/// An entry in the simulation's event queue.
#[derive(Debug)]
pub enum SimEvent {
    /// An event for a coordinator: its index, its start count (which identifies the process), and the event.
    Member(usize, u64, MemberEvent),
    MemberStart(usize),
    /// An event for an agent: its index, its start count (which identifies the process), and the event.
    Machine(usize, u64, MachineEvent),
    AgentStart(usize),
    /// A workload process exits. Ignored if its node has rebooted since the event was scheduled.
    Exit {
        machine: usize,
        boot: u64,
        key: agent_core::Key,
        exit: agent_core::Exit,
    },
    ToCoordinator(u64, AgentMessage),
    ToAgent(u64, CoordinatorMessage),
    /// A user issues a new request.
    Users,
    /// The owner of a deployment issues a request, or replicas fail.
    Owners,
    CheckRecovery,
    Call {
        member: usize,
        call: usize,
        request: Request,
    },
    Response {
        call: usize,
        attempt: u32,
        response: Response,
    },
    /// A request times out, and the user retries it.
    RequestTimeout {
        call: usize,
        attempt: u32,
    },
    /// The client that watches the event stream reconnects to a random coordinator.
    Watch,
    /// A request for the events after log index `seen` reaches a coordinator.
    WatchRequest {
        member: usize,
        session: u64,
        seen: u64,
    },
    WatchUpdate {
        session: u64,
        update: WatchUpdate,
    },
    InjectFault,
    RepairFault(Fault),
    /// The fault injection phase ends.
    Heal,
}

/// The result of simulating one seed.
#[derive(Debug, Clone)]
pub struct Outcome {
    pub seed: u64,
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    pub faults: BTreeMap<&'static str, u64>,
    pub events: u64,
    pub commands: u64,
    pub simulated_us: u64,
    /// Hash of the event sequence.
    pub trace: String,
    /// Tail of the event log. Empty unless logging was enabled.
    pub log: VecDeque<String>,
}

/// The complete state of a simulation.
pub struct World {
    pub now_us: u64,
    /// Arbitrary base for `Instant`s, which are only compared with each other.
    origin: Instant,
    queue: BTreeMap<(u64, u64), SimEvent>,
    event_count: u64,
    pub random: Rng,
    pub planted: Option<Defect>,
    pub network: Network,
    pub members: Vec<Member>,
    /// Highest coordinator ID assigned so far.
    pub last_member: u64,
    /// IDs of the coordinators that the Raft group should end up with.
    pub desired_members: BTreeSet<u64>,
    pub machines: Vec<Machine>,
    pub sessions: BTreeMap<u64, Session>,
    /// Number of sessions opened, which is also the latest session ID.
    pub sessions_opened: u64,
    pub calls: Vec<Call>,
    pub watcher: Watcher,
    pub ledger: Ledger,
    pub files: Files,
    pub serving: Serving,
    /// Time by which the current stage must end.
    pub deadline_us: u64,
    pub oracle: Oracle,
    pub faults: BTreeMap<&'static str, u64>,
    /// Resume time of each paused process.
    pub paused: BTreeMap<Endpoint, u64>,
    pub has_healed: bool,
    pub logger: slog::Logger,
    trace: blake3::Hasher,
    log: Option<VecDeque<String>>,
}

impl World {
    pub fn new(seed: u64, planted: Option<Defect>, is_logged: bool) -> Self {
        let mut random = Rng::with_seed(seed);
        let mut network = Network::default();
        network.heal();
        network.loss_percent = random.u8(0..8);
        network.duplication_percent = random.u8(0..8);
        network.max_delay_us = random.u64(1_000..30_000);
        let voters: Vec<u64> = (1..=MEMBERS as u64).collect();
        let mut world = Self {
            now_us: 0,
            origin: Instant::now(),
            queue: BTreeMap::new(),
            event_count: 0,
            random,
            planted,
            network,
            members: voters
                .iter()
                .map(|id| Member::new(*id, Disk::founding(&voters)))
                .collect(),
            last_member: MEMBERS as u64,
            desired_members: voters.into_iter().collect(),
            machines: (0..MACHINES).map(Machine::new).collect(),
            sessions: BTreeMap::new(),
            sessions_opened: 0,
            calls: Vec::new(),
            watcher: Watcher::default(),
            ledger: Ledger::default(),
            files: Files::new(seed),
            serving: Serving::default(),
            deadline_us: FAULT_PHASE_US + STAGE_TIMEOUT_US,
            oracle: Oracle::new(1),
            faults: BTreeMap::new(),
            paused: BTreeMap::new(),
            has_healed: false,
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            trace: blake3::Hasher::new(),
            log: is_logged.then(VecDeque::new),
        };
        for member in 0..MEMBERS {
            world.schedule(0, SimEvent::MemberStart(member));
        }
        for machine in 0..MACHINES {
            world.schedule(0, SimEvent::AgentStart(machine));
        }
        world.plan_setup();
        world.schedule(1_000_000, SimEvent::Owners);
        world.schedule(1_500_000, SimEvent::Users);
        world.schedule(1_500_000, SimEvent::Watch);
        world.schedule(3_000_000, SimEvent::InjectFault);
        world.schedule(FAULT_PHASE_US, SimEvent::Heal);
        world
    }

    /// Processes events until all work is done or an invariant is violated.
    pub fn run(&mut self) {
        while self.oracle.violation.is_none() {
            let Some(((at_us, _), event)) = self.queue.pop_first() else {
                break;
            };
            self.now_us = at_us;
            self.event_count += 1;
            if let Some(until_us) = self.paused_until_us(&event) {
                self.schedule(until_us - at_us, event);
                continue;
            }
            self.trace_event(&event);
            self.dispatch(event);
            self.step_files();
            if self.serving.stage == Stage::CleanUp
                && self.event_count.is_multiple_of(64)
                && self.is_done()
            {
                let members = self
                    .members
                    .iter()
                    .filter_map(|member| member.running.as_ref());
                let states = members.map(|running| running.replica.state());
                self.oracle
                    .check_final_state(self.now_us, &self.ledger, states);
                break;
            }
            if self.now_us > self.deadline_us {
                if !self.are_files_replicated() {
                    self.oracle
                        .record_violation(self.now_us, "I14", "files stay under-replicated");
                    break;
                }
                let unfinished = self.oracle.reference.live().iter().next();
                let message = match unfinished {
                    Some(run) => self.oracle.explain_unfinished(*run),
                    None => self.describe_pending_work(),
                };
                self.oracle.record_violation(self.now_us, "I6", message);
            }
        }
    }

    pub fn outcome(self, seed: u64) -> Outcome {
        Outcome {
            seed,
            violation: self.oracle.violation,
            faults: self.faults,
            events: self.event_count,
            commands: self.oracle.reference.index(),
            simulated_us: self.now_us,
            trace: self.trace.finalize().to_hex().to_string(),
            log: self.log.unwrap_or_default(),
        }
    }

    /// Returns whether all calls and runs have finished, the outbox is exported, and all members have caught up.
    fn is_done(&self) -> bool {
        let reference = &self.oracle.reference;
        self.are_calls_complete()
            && reference.live().is_empty()
            && reference.outbox().is_empty()
            && self.is_membership_converged()
            && self.are_files_replicated()
            && self.is_garbage_collected()
            && self.members.iter().all(|member| {
                member
                    .running
                    .as_ref()
                    .is_some_and(|running| running.replica.state().index() == reference.index())
            })
    }

    pub fn are_calls_complete(&self) -> bool {
        self.calls.iter().all(|call| call.is_complete)
    }

    /// Counts a fault or another notable event for the summary.
    pub fn count(&mut self, kind: &'static str) {
        *self.faults.entry(kind).or_default() += 1;
    }

    /// Describes the work that is still outstanding after all runs have ended.
    fn describe_pending_work(&self) -> String {
        let index = self.oracle.reference.index();
        let calls = self.calls.iter().filter(|call| !call.is_complete).count();
        let members = self.members.iter().map(|member| {
            member.running.as_ref().map(|running| {
                let status = running.replica.status();
                let behind = index.saturating_sub(running.replica.state().index());
                (status, behind)
            })
        });
        format!(
            "{calls} calls pending, {} outbox records not exported, member status and lag: {:?}",
            self.oracle.reference.outbox().len(),
            members.collect::<Vec<_>>()
        )
    }

    /// Returns the resume time of the event's target process, if it is paused.
    fn paused_until_us(&self, event: &SimEvent) -> Option<u64> {
        if self.paused.is_empty() {
            return None;
        }
        let session = |id| self.sessions.get(id);
        let endpoint = match event {
            SimEvent::Member(member, ..)
            | SimEvent::Call { member, .. }
            | SimEvent::WatchRequest { member, .. } => Endpoint::Member(*member),
            SimEvent::Machine(machine, ..) => Endpoint::Machine(*machine),
            SimEvent::ToCoordinator(id, _) => Endpoint::Member(session(id)?.member),
            SimEvent::ToAgent(id, _) => Endpoint::Machine(session(id)?.machine),
            _ => return None,
        };
        let until_us = self.paused.get(&endpoint).copied()?;
        (until_us > self.now_us).then_some(until_us)
    }

    fn dispatch(&mut self, sim_event: SimEvent) {
        match sim_event {
            SimEvent::MemberStart(member) => self.start_member(member),
            SimEvent::Member(member, incarnation, event) => {
                if self.members[member].incarnation == incarnation
                    && self.members[member].running.is_some()
                {
                    self.handle_member_event(member, event);
                }
            }
            SimEvent::AgentStart(machine) => self.start_agent(machine),
            SimEvent::Machine(machine, incarnation, event) => {
                if self.machines[machine].incarnation == incarnation
                    && self.machines[machine].core.is_some()
                {
                    self.handle_machine_event(machine, event);
                }
            }
            SimEvent::Exit {
                machine,
                boot,
                key,
                exit,
            } => self.handle_process_exit(machine, boot, key, exit),
            SimEvent::ToCoordinator(session, message) => {
                self.deliver_to_coordinator(session, message)
            }
            SimEvent::ToAgent(session, message) => self.deliver_to_agent(session, message),
            SimEvent::Users => self.step_users(),
            SimEvent::Owners => self.step_owners(),
            SimEvent::CheckRecovery => self.check_recovery(),
            SimEvent::Call {
                member,
                call,
                request,
            } => self.handle_user_request(member, call, request),
            SimEvent::Response {
                call,
                attempt,
                response,
            } => self.handle_user_response(call, attempt, response),
            SimEvent::RequestTimeout { call, attempt } => self.handle_user_timeout(call, attempt),
            SimEvent::Watch => self.watch(),
            SimEvent::WatchRequest {
                member,
                session,
                seen,
            } => self.handle_watch_request(member, session, seen),
            SimEvent::WatchUpdate { session, update } => self.handle_watch_update(session, update),
            SimEvent::InjectFault => self.inject_random_fault(),
            SimEvent::RepairFault(fault) => self.repair_fault(fault),
            SimEvent::Heal => self.heal(),
        }
    }

    /// Schedules an event `delay_us` microseconds from now.
    pub fn schedule(&mut self, delay_us: u64, event: SimEvent) {
        // Order the event after those already scheduled for the same time.
        let sequence = self.event_count << 20 | self.queue.len() as u64 & 0xf_ffff;
        let mut key = (self.now_us + delay_us, sequence);
        while self.queue.contains_key(&key) {
            key.1 += 1;
        }
        self.queue.insert(key, event);
    }

    /// Returns the index in `members` of the coordinator with this ID, or `None` if it was replaced.
    pub fn position(&self, id: u64) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    /// Returns the simulated time as an `Instant`, for production code.
    pub fn instant(&self) -> Instant {
        self.origin + Duration::from_micros(self.now_us)
    }

    /// Returns a random network delay, or `None` if the link is partitioned.
    pub fn link_delay_us(&mut self, from: Endpoint, to: Endpoint) -> Option<u64> {
        let delay_us = self.network.delay_us(&mut self.random);
        self.network.is_open(from, to).then_some(delay_us)
    }

    fn trace_event(&mut self, event: &SimEvent) {
        self.trace.update(&self.now_us.to_le_bytes());
        self.trace
            .update(&self.oracle.reference.index().to_le_bytes());
        if self.log.is_some()
            && let Some(message) = self.describe_event(event)
        {
            self.log_line(|| message);
        }
    }

    /// Appends a line to the event log, if logging is enabled.
    pub fn log_line(&mut self, message: impl FnOnce() -> String) {
        let now_us = self.now_us;
        let Some(log) = &mut self.log else { return };
        if log.len() == MAX_LOG_LINES {
            log.pop_front();
        }
        let mut line = format!("{:>10.3} s  {}", now_us as f64 / 1e6, message());
        if line.len() > 300 {
            let end = (0..=300).rev().find(|at| line.is_char_boundary(*at));
            line.truncate(end.unwrap_or(0));
            line.push('…');
        }
        log.push_back(line);
    }
}
