//! Configuration of the Raft driver.

use crate::storage::{Disk, RealDisk, StartMode};
use coordinator_replica::ReplicaConfig;
use raft::eraftpb::Message;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub type Clock = Arc<dyn Fn() -> u64 + Send + Sync>;

pub struct DriverConfig {
    pub directory: PathBuf,
    pub replica: ReplicaConfig,
    /// Whether to start a new Raft group or join an existing one. Used only when the data folder is empty.
    pub bootstrap: StartMode,
    pub tick: Duration,
    /// Maximum proposals in flight; further callers wait. Bounds memory use and batch size.
    pub max_proposals: usize,
    /// Maximum inputs processed per log write.
    pub batch_entries: usize,
    /// Number of new log entries that triggers a snapshot, provided that they take at least a quarter as many bytes as
    /// the last snapshot.
    pub snapshot_after_entries: u64,
    /// Log size that triggers a snapshot, subject to the same minimum as `snapshot_after_entries`.
    pub snapshot_after_bytes: u64,
    /// Entries retained after compaction, so that slightly lagging members need no snapshot.
    pub keep_entries: u64,
    /// Free space below which proposals fail with [`ProposeError::DiskFull`]. They resume at 125 % of this value.
    pub min_free_bytes: u64,
    /// Events buffered for a slow subscriber before it gets a lag error.
    pub event_buffer: usize,
    /// Disk implementation, replaceable in tests.
    pub disk: Arc<dyn Disk>,
    /// Wall clock since the Unix epoch, replaceable in tests.
    pub clock: Clock,
    /// Monotonic clock with an arbitrary origin, replaceable in tests.
    pub monotonic_clock: Clock,
    /// Sends messages to peers. A snapshot message has no payload: read it from the snapshot file for that index.
    pub send: Box<dyn FnMut(Vec<Message>) + Send>,
    /// Called once, on the driver's thread, after a fatal storage or log error. The default logs the reason and exits
    /// the process, because the state on disk is unknown.
    pub on_fatal: Box<dyn FnOnce(String) + Send>,
}

impl DriverConfig {
    /// Returns the defaults for a single-member cluster.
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
                tracing::error!(reason, "the coordinator is exiting");
                eprintln!("error: the coordinator is exiting: {reason}");
                // Exit code 74 means an I/O error (`EX_IOERR` in sysexits.h).
                std::process::exit(74);
            }),
        }
    }
}
