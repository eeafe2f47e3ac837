//! The kinds of injected faults.

use crate::network::Endpoint;

/// An injected fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    MemberKilled(usize),
    /// A one-way or two-way partition between two endpoints.
    Partition(Endpoint, Endpoint),
    /// An endpoint is partitioned from all coordinators, either in both directions or outbound only.
    Isolated(Endpoint),
    /// Disk writes take 100 times as long.
    SlowDisk(usize),
    /// The next write fails, which crashes the process because the disk's contents are then unknown.
    DiskError(usize),
    DiskFull(usize),
    /// A disk is lost or corrupt. Its coordinator is replaced by a member with a new ID.
    DiskLost(usize),
    ClockJumped(usize),
    ClockStopped(usize),
    /// A coordinator or agent is paused, as if by SIGSTOP.
    Paused(Endpoint),
    /// An agent was killed. Its workload processes keep running.
    AgentKilled(usize),
    Rebooted(usize),
}

impl Fault {
    pub fn kind(self) -> &'static str {
        match self {
            Self::MemberKilled(_) => "coordinators killed",
            Self::Partition(..) => "network partitions",
            Self::Isolated(Endpoint::Machine(_)) => "nodes isolated",
            Self::Isolated(_) => "coordinators isolated",
            Self::SlowDisk(_) => "disks slow",
            Self::DiskError(_) => "disk errors",
            Self::DiskFull(_) => "disks full",
            Self::DiskLost(_) => "disks lost",
            Self::ClockJumped(_) => "clocks jumped",
            Self::ClockStopped(_) => "clocks stopped",
            Self::Paused(_) => "processes paused",
            Self::AgentKilled(_) => "agents killed",
            Self::Rebooted(_) => "nodes rebooted",
        }
    }
}

impl Fault {
    pub fn endpoints(self) -> Vec<Endpoint> {
        match self {
            Self::Partition(one, other) => vec![one, other],
            Self::Isolated(endpoint) | Self::Paused(endpoint) => vec![endpoint],
            Self::MemberKilled(member)
            | Self::SlowDisk(member)
            | Self::DiskError(member)
            | Self::DiskFull(member)
            | Self::DiskLost(member)
            | Self::ClockJumped(member)
            | Self::ClockStopped(member) => vec![Endpoint::Member(member)],
            Self::AgentKilled(machine) | Self::Rebooted(machine) => {
                vec![Endpoint::Machine(machine)]
            }
        }
    }
}
