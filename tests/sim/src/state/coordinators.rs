//! The disk, memory and events of a simulated coordinator.

use super::users::Request;
use super::watchers::WatchBuffer;
use crate::disk::Disk;
use crate::timing::{DISK_DELAY_US, EPOCH_US};
use coordinator_replica::files::FileId;
use coordinator_replica::{Effects, Input, Replica, Role};
use coordinator_scheduler::Planner;
use coordinator_scheduler::monitors::liveness;
use platform_spec::{NodeName, RankKey};
use raft::eraftpb::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// A coordinator, running or stopped.
pub struct Member {
    pub id: u64,
    /// Number of times that this coordinator has started. Used to discard events addressed to an earlier process.
    pub incarnation: u64,
    pub disk: Disk,
    /// Stored files, which survive restarts.
    pub files: BTreeSet<FileId>,
    pub running: Option<MemberProcess>,
    /// Offset of the wall clock from true time.
    pub clock_error_us: i64,
    /// Maximum write latency.
    pub disk_delay_us: u64,
    /// Time at which the wall clock froze, if it is frozen.
    pub clock_stopped_us: Option<u64>,
    pub fails_next_write: bool,
    pub is_disk_full: bool,
}

/// In-memory state of a coordinator process.
pub struct MemberProcess {
    pub replica: Replica,
    pub is_writing: bool,
    /// Output of the Raft replica that could not be persisted because the disk is full.
    pub blocked_effects: Option<Effects>,
    pub inbox: Vec<Input>,
    pub pending: BTreeMap<u64, PendingRequest>,
    /// Pending reads as (request number, log index). Each is served once the log is applied up to its index.
    pub reads: Vec<(u64, u64)>,
    pub next_token: u64,
    pub stamp_us: u64,
    pub ticks: u64,
    pub leading_since: Option<Instant>,
    pub last_seen: BTreeMap<NodeName, Instant>,
    /// Nodes with a `LoseNode` proposal in flight. They cannot open a session until it resolves.
    pub being_lost: BTreeSet<NodeName>,
    pub sessions: BTreeMap<usize, u64>,
    pub planner: Planner,
    pub liveness: liveness::Monitor,
    pub plans_in_flight: u32,
    pub planned_index: u64,
    pub plan_at_us: Option<u64>,
    pub is_exporting: bool,
    pub watch_buffer: WatchBuffer,
}

/// An event delivered to a coordinator.
#[derive(Debug)]
pub enum MemberEvent {
    Tick,
    /// A disk write completed. `None` if its effects have already been processed.
    Written(Option<Box<Effects>>),
    Raft(Box<Message>),
    SnapshotSent {
        to: u64,
        arrived: bool,
    },
    /// A peer's process has exited, and its host refuses connections.
    PeerGone(u64),
    SessionGone {
        machine: usize,
        session: u64,
    },
    Crash,
}

/// Origin of an in-flight proposal or read, which determines how its result is handled.
pub enum PendingRequest {
    User {
        call: usize,
        attempt: u32,
    },
    Read {
        call: usize,
        attempt: u32,
        request: Request,
    },
    Hello {
        session: u64,
        held: Vec<platform_proto::agent::MemberReport>,
    },
    Held {
        session: u64,
        keys: Vec<RankKey>,
    },
    Report {
        session: u64,
        sequence: u64,
    },
    Plan,
    Export,
    NodeLoss(NodeName),
    Detached,
}

impl Member {
    pub fn new(id: u64, disk: Disk) -> Self {
        Self {
            id,
            incarnation: 0,
            disk,
            files: BTreeSet::new(),
            running: None,
            clock_error_us: 0,
            disk_delay_us: DISK_DELAY_US,
            clock_stopped_us: None,
            fails_next_write: false,
            is_disk_full: false,
        }
    }

    pub fn wall_us(&self, now_us: u64) -> u64 {
        (EPOCH_US + self.clock_stopped_us.unwrap_or(now_us))
            .saturating_add_signed(self.clock_error_us)
    }

    /// Returns whether this coordinator believes that it is the leader.
    pub fn is_leader(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.replica.role() == Role::Leader)
    }
}
