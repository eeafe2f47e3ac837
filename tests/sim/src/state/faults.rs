//! The kinds of injected faults.

use crate::network::Endpoint;

/// Something that is broken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// A coordinator was killed.
    MemberKilled(usize),
    /// Two parties hear each other no more, or only one of them.
    Partition(Endpoint, Endpoint),
    /// A coordinator or a node is cut off from every other coordinator, or can only listen.
    Isolated(Endpoint),
    /// A disk takes a hundred times as long.
    SlowDisk(usize),
    /// A disk fails the next write, which ends the process: nobody knows what it holds after that.
    DiskError(usize),
    /// A disk takes nothing more, for a while.
    DiskFull(usize),
    /// What a disk held is gone, or not what was written: its coordinator stops for good, and one with a
    /// new number takes its place.
    DiskLost(usize),
    /// A wall clock has jumped.
    ClockJumped(usize),
    /// A wall clock stands still.
    ClockStopped(usize),
    /// A coordinator or an agent does nothing for a while, and does not know of it.
    Paused(Endpoint),
    /// An agent was killed, and what it started goes on.
    AgentKilled(usize),
    /// A node was switched off.
    Rebooted(usize),
}

impl Fault {
    /// For the count.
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
    /// Whom it meets.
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
