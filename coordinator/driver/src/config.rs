//! How the driver behaves.

use crate::storage::{Disk, RealDisk, StartMode};
use coordinator_replica::ReplicaConfig;
use raft::eraftpb::Message;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The leader's clock, in microseconds of the Unix epoch.
pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

/// How the driver behaves.
pub struct DriverConfig {
    /// Folder of this member.
    pub directory: PathBuf,
    /// The replica's part.
    pub replica: ReplicaConfig,
    /// How it begins when the folder is empty.
    pub bootstrap: StartMode,
    /// Length of raft's tick.
    pub tick: Duration,
    /// Proposals under way at once; more wait in the caller. Bounds memory and the longest batch.
    pub max_proposals: usize,
    /// Proposals and messages taken in before the next write.
    pub batch_entries: usize,
    /// A snapshot is due after this many commands, if the log since the last is also a quarter of its size.
    pub snapshot_after_entries: u64,
    /// A snapshot is due after this many bytes of log, on the same condition.
    pub snapshot_after_bytes: u64,
    /// Entries kept behind a snapshot, for members that lag a little.
    pub keep_entries: u64,
    /// With less free space than this, proposals are refused as [`ProposeError::DiskFull`]. They are
    /// accepted again at a quarter more.
    pub min_free_bytes: u64,
    /// Events kept for a slow subscriber before it is told that it lags.
    pub event_buffer: usize,
    /// The disk; tests give another.
    pub disk: Arc<dyn Disk>,
    /// The clock; tests give another.
    pub clock: Clock,
    /// One that nobody sets, from any beginning; tests give another.
    pub monotonic_clock: Clock,
    /// Messages to peers. A snapshot among them has no bytes: they are in the file of its index.
    pub send: Box<dyn FnMut(Vec<Message>) + Send>,
    /// Called once, on the driver's thread, when durability or the log has failed. By default it
    /// writes the reason and ends the process: what the disk holds is then unknown.
    pub on_fatal: Box<dyn FnOnce(String) + Send>,
}

impl DriverConfig {
    /// Defaults for a member alone in its group.
    pub fn new(directory: impl Into<PathBuf>) -> Self {
        let started = Instant::now();
        Self {
            directory: directory.into(),
            replica: ReplicaConfig::new(1),
            bootstrap: StartMode::Bootstrap,
            tick: Duration::from_millis(50),
            max_proposals: 8192,
            batch_entries: 1024,
            snapshot_after_entries: 50_000,
            snapshot_after_bytes: 32 * 1024 * 1024,
            keep_entries: 4096,
            min_free_bytes: 64 * 1024 * 1024,
            event_buffer: 8192,
            disk: Arc::new(RealDisk),
            clock: Arc::new(crate::now_us),
            monotonic_clock: Arc::new(move || {
                u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX)
            }),
            send: Box::new(|messages| {
                assert!(messages.is_empty(), "a single-member cluster has no peers")
            }),
            on_fatal: Box::new(|reason| {
                tracing::error!(reason, "the coordinator stops");
                eprintln!("error: the coordinator stops: {reason}");
                // EX_IOERR of sysexits.h.
                std::process::exit(74);
            }),
        }
    }
}
