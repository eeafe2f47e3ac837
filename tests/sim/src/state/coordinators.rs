//! The disk, memory and events of a simulated coordinator.

use super::users::Request;
use super::watchers::WatchBuffer;
use crate::disk::Disk;
use crate::timing::{DISK_DELAY_US, EPOCH_US};
use coordinator_replica::files::FileId;
use coordinator_replica::{Effects, Input, Replica, Role};
use coordinator_scheduler::Planner;
use platform_spec::{NodeName, RankKey};
use raft::eraftpb::Message;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// One coordinator, alive or not.
pub struct Member {
    pub id: u64,
    /// Counts its starts: what was meant for an earlier life does not reach a later one.
    pub incarnation: u64,
    pub disk: Disk,
    /// Its file store, which survives restarts.
    pub files: BTreeSet<FileId>,
    pub running: Option<MemberProcess>,
    /// How far its wall clock is off.
    pub clock_error_us: i64,
    /// The longest write.
    pub disk_delay_us: u64,
    /// Since when its wall clock stands still.
    pub clock_stopped_us: Option<u64>,
    /// Its disk answers the next write with an error.
    pub fails_next_write: bool,
    /// Its disk takes nothing.
    pub is_disk_full: bool,
}

/// What a coordinator's process holds in memory.
pub struct MemberProcess {
    pub replica: Replica,
    pub is_writing: bool,
    /// Effects that a full disk did not take.
    pub blocked_effects: Option<Effects>,
    pub inbox: Vec<Input>,
    pub pending: BTreeMap<u64, PendingRequest>,
    /// Reads that may be answered once this index is applied.
    pub reads: Vec<(u64, u64)>,
    pub next_token: u64,
    pub stamp_us: u64,
    pub ticks: u64,
    pub leading_since: Option<Instant>,
    pub last_seen: BTreeMap<NodeName, Instant>,
    /// Nodes whose loss is proposed: none is greeted before that has come to something.
    pub being_lost: BTreeSet<NodeName>,
    /// Open sessions by machine.
    pub sessions: BTreeMap<usize, u64>,
    pub planner: Planner,
    pub plans_in_flight: u32,
    pub planned_index: u64,
    pub plan_at_us: Option<u64>,
    pub is_exporting: bool,
    pub watch_buffer: WatchBuffer,
}

/// What happens to one coordinator.
#[derive(Debug)]
pub enum MemberEvent {
    /// Raft's clock.
    Tick,
    /// The disk has confirmed; without effects these were handed back before.
    Written(Option<Box<Effects>>),
    /// From a peer.
    Raft(Box<Message>),
    /// A peer has, or has not, got the snapshot that was sent to it.
    SnapshotSent { to: u64, arrived: bool },
    /// The process of a peer has ended: its machine refuses connections.
    PeerGone(u64),
    /// The other end of a session is gone.
    SessionGone { machine: usize, session: u64 },
    /// The process is killed.
    Crash,
}

/// Who waits for what was proposed.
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
    /// A node is declared lost.
    NodeLoss(NodeName),
    Detached,
}

impl Member {
    /// One that is not running yet.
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

    /// Whether it leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        self.running
            .as_ref()
            .is_some_and(|running| running.replica.role() == Role::Leader)
    }
}
