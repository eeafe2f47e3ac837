//! A simulated GPU node, its events, and its session with a coordinator.

use crate::timing::EPOCH_US;
use agent_core::{Assignment, Core, Exit, Key, Lease, Now, StopCause};
use coordinator_admission::NodeDescription;
use coordinator_core::prefetch::add_runtime_variants;
use platform_proto::agent as wire;
use platform_spec::{FEATURE_LEVEL, NodeName};
use std::collections::{BTreeMap, BTreeSet};

/// One GPU node.
pub struct Machine {
    pub description: NodeDescription,
    pub boot: u64,
    pub booted_us: u64,
    /// Number of times that the agent has started.
    pub incarnation: u64,
    /// Agent state, or `None` while the agent is down.
    pub core: Option<Core>,
    /// The agent's session, open or still in its handshake.
    pub session: Option<AgentConnection>,
    /// Round-robin counter that selects the next coordinator to connect to.
    pub next_member: usize,
    pub wake_us: Option<u64>,
    pub preparing: BTreeSet<Key>,
    /// Assignments persisted on disk.
    pub records: BTreeMap<Key, AssignmentRecord>,
    pub epoch_and_lease: (u64, Option<Lease>),
    pub processes: BTreeMap<Key, Process>,
    /// Process exits already reported to a coordinator. With `Defect::EndToldOnce`, the agent never resends them.
    pub reported_ends: BTreeSet<Key>,
}

pub struct AgentConnection {
    pub id: u64,
    pub is_open: bool,
    pub hello_boottime_us: u64,
    pub last_received_us: u64,
    pub next_heartbeat_us: u64,
}

#[derive(Clone)]
pub struct AssignmentRecord {
    pub assignment: Assignment,
    pub cause: Option<StopCause>,
    pub boot: u64,
    /// Whether the process was started. If so, it is reported as lost after a reboot.
    pub is_started: bool,
}

pub struct Process {
    pub started_boottime_us: u64,
    pub exit: Option<(Exit, Now)>,
    pub program: Program,
}

/// What a process does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Program {
    /// Exits by itself.
    Batch,
    /// Runs until it is stopped, and answers no requests: a trial, a workspace, or a process that is stopping.
    Endless,
    /// Answers requests from `ready_us` on.
    Replica { ready_us: u64 },
    /// A replica that no longer answers.
    Hung { since_us: u64 },
}

impl Process {
    pub fn answers(&self, now_us: u64) -> bool {
        self.exit.is_none()
            && matches!(self.program, Program::Replica { ready_us } if ready_us <= now_us)
    }
}

/// An ordered stream between an agent and a coordinator. It breaks on the first lost message.
pub struct Session {
    pub machine: usize,
    pub machine_incarnation: u64,
    pub member: usize,
    pub member_incarnation: u64,
    pub is_broken: bool,
    pub last_up_us: u64,
    pub last_down_us: u64,
}

/// A message from an agent to a coordinator.
#[derive(Debug)]
pub enum AgentMessage {
    Hello {
        description: Box<NodeDescription>,
        held: Vec<wire::MemberReport>,
    },
    Heartbeat {
        sent_boottime_us: u64,
    },
    Report {
        sequence: u64,
        members: Vec<wire::MemberReport>,
    },
}

/// A message from a coordinator to an agent.
#[derive(Debug)]
pub enum CoordinatorMessage {
    Welcome { session_epoch: u64 },
    Desired(Box<wire::Desired>),
    Acknowledged(u64),
    LeaseRenewed { sent_boottime_us: u64 },
}

/// An event delivered to an agent.
#[derive(Debug)]
pub enum MachineEvent {
    Wake,
    Connect,
    Prepared(Key),
    Started(Key),
    /// A readiness probe whose result may differ from the previous one.
    Probe(Key),
    Exited(Key),
    SessionGone(u64),
}

impl Machine {
    pub fn new(number: usize) -> Self {
        let name = format!("node-{number}");
        let mut description = coordinator_fixtures::describe(&name, "default", "4xA100-80G");
        add_runtime_variants(&mut description, FEATURE_LEVEL);
        Self {
            description,
            boot: 1,
            booted_us: 0,
            incarnation: 0,
            core: None,
            session: None,
            next_member: number,
            wake_us: None,
            preparing: BTreeSet::new(),
            records: BTreeMap::new(),
            epoch_and_lease: (0, None),
            processes: BTreeMap::new(),
            reported_ends: BTreeSet::new(),
        }
    }

    pub fn name(&self) -> NodeName {
        self.description.name.clone()
    }

    /// Returns the node's clocks. Boot time starts at 1 s, because zero is a sentinel.
    pub fn now(&self, now_us: u64) -> Now {
        Now {
            boottime_us: now_us - self.booted_us + 1_000_000,
            wall_us: EPOCH_US + now_us,
        }
    }

    pub fn virtual_us(&self, boottime_us: u64) -> u64 {
        (boottime_us + self.booted_us).saturating_sub(1_000_000)
    }
}
