//! A simulated GPU node, its events, and its session with a coordinator.

use crate::timing::EPOCH_US;
use agent_core::{Assignment, Core, Exit, Key, Lease, Now, StopCause};
use coordinator_admission::NodeDescription;
use platform_proto::agent as wire;
use platform_spec::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// One GPU node.
pub struct Machine {
    pub description: NodeDescription,
    pub boot: u64,
    pub booted_us: u64,
    /// Counts the starts of its agent.
    pub incarnation: u64,
    /// The agent, while it lives.
    pub core: Option<Core>,
    /// Opened or asked for.
    pub session: Option<AgentConnection>,
    /// Asked next.
    pub next_member: usize,
    pub wake_us: Option<u64>,
    pub preparing: BTreeSet<Key>,
    /// On disk: what it was given, and its standing with the coordinator.
    pub records: BTreeMap<Key, AssignmentRecord>,
    pub epoch_and_lease: (u64, Option<Lease>),
    pub processes: BTreeMap<Key, Process>,
    /// What a planted defect tells of no more.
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
    /// It was started, so that after a reboot it is gone and not merely undone.
    pub is_started: bool,
}

pub struct Process {
    pub started_boottime_us: u64,
    pub exit: Option<(Exit, Now)>,
}

/// A stream between an agent and a coordinator: in order, and gone whole once something is lost.
pub struct Session {
    pub machine: usize,
    pub machine_incarnation: u64,
    pub member: usize,
    pub member_incarnation: u64,
    pub is_broken: bool,
    pub last_up_us: u64,
    pub last_down_us: u64,
}

/// From an agent.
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

/// To an agent.
#[derive(Debug)]
pub enum CoordinatorMessage {
    Welcome { session_epoch: u64 },
    Desired(Box<wire::Desired>),
    Acknowledged(u64),
    LeaseRenewed { sent_boottime_us: u64 },
}

/// What happens to an agent.
#[derive(Debug)]
pub enum MachineEvent {
    Wake,
    Connect,
    Prepared(Key),
    Started(Key),
    Exited(Key),
    SessionGone(u64),
}

impl Machine {
    pub fn new(number: usize) -> Self {
        let name = format!("node-{number}");
        Self {
            description: coordinator_fixtures::describe(&name, "default", "4xA100-80G"),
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

    /// Boot time begins at a second, so that zero stays special.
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
