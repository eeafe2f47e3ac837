//! The one queue of what happens next, and everybody to whom it happens.
//!
//! Architecture invariant: nothing here reads a clock, a thread or a random source but the seed's. The
//! same seed gives the same trace, which `Outcome::trace` proves.

use crate::disk::Disk;
use crate::ledger::Books;
use crate::network::{Network, Party};
use crate::oracle::Judge;
use crate::state::coordinators::{Member, MemberEvent};
use crate::state::faults::Fault;
use crate::state::files::Files;
use crate::state::nodes::{Down, Machine, MachineEvent, Session, Up};
use crate::state::users::{Answer, Call, Request};
use crate::state::watchers::{Told, Watcher};
use crate::timing::{DEADLINE_US, FAULTY_US};
use crate::{Defect, Violation};
use fastrand::Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

/// Coordinators.
pub const MEMBERS: usize = 3;
/// GPU nodes.
pub const MACHINES: usize = 4;
/// Lines of the log kept for whoever reads why a seed failed.
const LINES_KEPT: usize = 400;

/// What can happen.
#[derive(Debug)]
pub enum Happening {
    /// To a coordinator, in the life in which it was meant.
    Member(usize, u64, MemberEvent),
    /// A coordinator starts.
    Start(usize),
    /// To an agent, in the life in which it was meant.
    Machine(usize, u64, MachineEvent),
    /// An agent starts.
    AgentStart(usize),
    /// A process comes to its end by itself or by a signal, unless its node was rebooted meanwhile.
    Exit {
        machine: usize,
        boot: u64,
        key: agent_core::Key,
        exit: agent_core::Exit,
    },
    /// From an agent to its coordinator.
    Up(u64, Up),
    /// The other way.
    Down(u64, Down),
    /// A user asks for something new.
    Users,
    /// A question reaches a coordinator.
    Call {
        member: usize,
        call: usize,
        request: Request,
    },
    /// Its answer reaches the user.
    Answer {
        call: usize,
        attempt: u32,
        answer: Answer,
    },
    /// The user has waited long enough.
    Impatience { call: usize, attempt: u32 },
    /// The watcher turns to a coordinator.
    Watch,
    /// A coordinator is asked for everything after a log index.
    Watched {
        member: usize,
        session: u64,
        seen: u64,
    },
    /// The watcher is told of something.
    Told { session: u64, told: Told },
    /// Something breaks.
    Break,
    /// Something is whole again.
    Mend(Fault),
    /// Faults are over.
    Heal,
}

/// What came of one seed.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// The first invariant that did not hold.
    pub violation: Option<Violation>,
    /// What went wrong on purpose, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Events in all.
    pub events: u64,
    /// Commands agreed on.
    pub commands: u64,
    /// Time simulated, in microseconds.
    pub simulated_us: u64,
    /// Hash of all that happened, in order.
    pub trace: String,
    /// The last of it in words, where it was asked for.
    pub log: VecDeque<String>,
}

/// Everything there is.
pub struct World {
    pub now_us: u64,
    /// Instants are only ever compared with each other, so any will do as the first.
    origin: Instant,
    agenda: BTreeMap<(u64, u64), Happening>,
    happened: u64,
    pub random: Rng,
    pub planted: Option<Defect>,
    pub network: Network,
    pub members: Vec<Member>,
    /// The highest number that a coordinator was given.
    pub last_member: u64,
    /// Who should belong to the group.
    pub wanted: BTreeSet<u64>,
    pub machines: Vec<Machine>,
    pub sessions: BTreeMap<u64, Session>,
    /// Number of the last.
    pub sessions_opened: u64,
    pub calls: Vec<Call>,
    pub watcher: Watcher,
    pub books: Books,
    pub files: Files,
    pub judge: Judge,
    pub faults: BTreeMap<&'static str, u64>,
    /// Processes that stand still, and until when.
    pub stopped: BTreeMap<Party, u64>,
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
        network.longest_delay_us = random.u64(1_000..30_000);
        let voters: Vec<u64> = (1..=MEMBERS as u64).collect();
        let mut world = Self {
            now_us: 0,
            origin: Instant::now(),
            agenda: BTreeMap::new(),
            happened: 0,
            random,
            planted,
            network,
            members: voters
                .iter()
                .map(|id| Member::new(*id, Disk::founding(&voters)))
                .collect(),
            last_member: MEMBERS as u64,
            wanted: voters.into_iter().collect(),
            machines: (0..MACHINES).map(Machine::new).collect(),
            sessions: BTreeMap::new(),
            sessions_opened: 0,
            calls: Vec::new(),
            watcher: Watcher::default(),
            books: Books::default(),
            files: Files::new(seed),
            judge: Judge::new(1),
            faults: BTreeMap::new(),
            stopped: BTreeMap::new(),
            has_healed: false,
            logger: slog::Logger::root(slog::Discard, slog::o!()),
            trace: blake3::Hasher::new(),
            log: is_logged.then(VecDeque::new),
        };
        for member in 0..MEMBERS {
            world.after(0, Happening::Start(member));
        }
        for machine in 0..MACHINES {
            world.after(0, Happening::AgentStart(machine));
        }
        world.after(1_500_000, Happening::Users);
        world.after(1_500_000, Happening::Watch);
        world.after(3_000_000, Happening::Break);
        world.after(FAULTY_US, Happening::Heal);
        world
    }

    /// Lets everything happen, until all is well or something is not.
    pub fn run(&mut self) {
        while self.judge.violation.is_none() {
            let Some(((at_us, _), happening)) = self.agenda.pop_first() else {
                break;
            };
            self.now_us = at_us;
            self.happened += 1;
            if let Some(until_us) = self.stopped_until_us(&happening) {
                self.after(until_us - at_us, happening);
                continue;
            }
            self.note(&happening);
            self.happen(happening);
            self.step_files();
            if self.has_healed && self.happened.is_multiple_of(64) && self.is_done() {
                let members = self
                    .members
                    .iter()
                    .filter_map(|member| member.running.as_ref());
                let states = members.map(|running| running.replica.state());
                self.judge.close(self.now_us, &self.books, states);
                break;
            }
            if self.now_us > DEADLINE_US {
                if !self.are_files_replicated() {
                    self.judge
                        .blame(self.now_us, "I14", "files stay under-replicated");
                    break;
                }
                let unended = self.judge.reference.live().iter().next();
                let seen = match unended {
                    Some(run) => self.judge.why_alive(*run),
                    None => self.who_waits(),
                };
                self.judge.blame(self.now_us, "I6", seen);
            }
        }
    }

    /// What has come of it.
    pub fn outcome(self, seed: u64) -> Outcome {
        Outcome {
            seed,
            violation: self.judge.violation,
            faults: self.faults,
            events: self.happened,
            commands: self.judge.reference.index(),
            simulated_us: self.now_us,
            trace: self.trace.finalize().to_hex().to_string(),
            log: self.log.unwrap_or_default(),
        }
    }

    /// Everything asked for has ended, is booked, and every member knows it.
    fn is_done(&self) -> bool {
        let reference = &self.judge.reference;
        self.calls.iter().all(|call| call.is_over)
            && reference.live().is_empty()
            && reference.outbox().is_empty()
            && self.is_group_whole()
            && self.are_files_replicated()
            && self.members.iter().all(|member| {
                member
                    .running
                    .as_ref()
                    .is_some_and(|running| running.replica.state().index() == reference.index())
            })
    }

    /// What is not done although every run has ended.
    fn who_waits(&self) -> String {
        let index = self.judge.reference.index();
        let calls = self.calls.iter().filter(|call| !call.is_over).count();
        let members = self.members.iter().map(|member| {
            member.running.as_ref().map(|running| {
                let status = running.replica.status();
                let behind = index.saturating_sub(running.replica.state().index());
                (status, behind)
            })
        });
        format!(
            "{calls} calls are open, {} records wait for the books, members are {:?} and how far behind",
            self.judge.reference.outbox().len(),
            members.collect::<Vec<_>>()
        )
    }

    /// When what happens to a process that stands still will reach it.
    fn stopped_until_us(&self, happening: &Happening) -> Option<u64> {
        if self.stopped.is_empty() {
            return None;
        }
        let session = |id| self.sessions.get(id);
        let party = match happening {
            Happening::Member(member, ..)
            | Happening::Call { member, .. }
            | Happening::Watched { member, .. } => Party::Member(*member),
            Happening::Machine(machine, ..) => Party::Machine(*machine),
            Happening::Up(id, _) => Party::Member(session(id)?.member),
            Happening::Down(id, _) => Party::Machine(session(id)?.machine),
            _ => return None,
        };
        let until_us = self.stopped.get(&party).copied()?;
        (until_us > self.now_us).then_some(until_us)
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Start(member) => self.start_member(member),
            Happening::Member(member, life, event) => {
                if self.members[member].life == life && self.members[member].running.is_some() {
                    self.member_event(member, event);
                }
            }
            Happening::AgentStart(machine) => self.start_agent(machine),
            Happening::Machine(machine, life, event) => {
                if self.machines[machine].life == life && self.machines[machine].core.is_some() {
                    self.machine_event(machine, event);
                }
            }
            Happening::Exit {
                machine,
                boot,
                key,
                exit,
            } => self.process_ends(machine, boot, key, exit),
            Happening::Up(session, message) => self.hear_agent(session, message),
            Happening::Down(session, message) => self.hear_coordinator(session, message),
            Happening::Users => self.users_ask(),
            Happening::Call {
                member,
                call,
                request,
            } => self.member_is_asked(member, call, request),
            Happening::Answer {
                call,
                attempt,
                answer,
            } => self.user_is_answered(call, attempt, answer),
            Happening::Impatience { call, attempt } => self.user_is_impatient(call, attempt),
            Happening::Watch => self.watch(),
            Happening::Watched {
                member,
                session,
                seen,
            } => self.member_is_watched(member, session, seen),
            Happening::Told { session, told } => self.watcher_is_told(session, told),
            Happening::Break => self.break_something(),
            Happening::Mend(fault) => self.mend(fault),
            Happening::Heal => self.heal(),
        }
    }

    /// Puts something on the agenda, so many microseconds from now.
    pub fn after(&mut self, delay_us: u64, happening: Happening) {
        // Behind everything that is there already for the same moment.
        let sequence = self.happened << 20 | self.agenda.len() as u64 & 0xf_ffff;
        let mut key = (self.now_us + delay_us, sequence);
        while self.agenda.contains_key(&key) {
            key.1 += 1;
        }
        self.agenda.insert(key, happening);
    }

    /// Where the coordinator of this number is, unless it was replaced.
    pub fn position(&self, id: u64) -> Option<usize> {
        self.members.iter().position(|member| member.id == id)
    }

    /// This moment as the shells' code wants it.
    pub fn instant(&self) -> Instant {
        self.origin + Duration::from_micros(self.now_us)
    }

    /// The time between two parties, or `None` where nothing gets through.
    pub fn way_us(&mut self, from: Party, to: Party) -> Option<u64> {
        let delay_us = self.network.delay_us(&mut self.random);
        self.network.is_open(from, to).then_some(delay_us)
    }

    fn note(&mut self, happening: &Happening) {
        self.trace.update(&self.now_us.to_le_bytes());
        self.trace
            .update(&self.judge.reference.index().to_le_bytes());
        if self.log.is_some()
            && let Some(words) = self.words(happening)
        {
            self.say(|| words);
        }
    }

    /// A line for whoever reads why a seed failed.
    pub fn say(&mut self, words: impl FnOnce() -> String) {
        let now_us = self.now_us;
        let Some(log) = &mut self.log else { return };
        if log.len() == LINES_KEPT {
            log.pop_front();
        }
        let mut line = format!("{:>10.3} s  {}", now_us as f64 / 1e6, words());
        if line.len() > 300 {
            let end = (0..=300).rev().find(|at| line.is_char_boundary(*at));
            line.truncate(end.unwrap_or(0));
            line.push('…');
        }
        log.push_back(line);
    }
}
