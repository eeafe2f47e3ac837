//! Exit records that the launcher writes to an attempt's folder.

use agent_core::Now;
use agent_host::clock;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// File that is created exclusively before the workload is forked, so that an attempt never starts twice.
pub const STARTED: &str = "started.json";
/// File that records how the workload ended. It is written atomically, by rename.
const EXIT: &str = "exit.json";
/// Temporary file that [`write_exit`] writes and then renames to `exit.json`.
const NEW_EXIT: &str = "exit.json.new";
/// Disk space reserved for the exit record, more than any serialized [`ExitRecord`] needs.
const EXIT_RESERVED_BYTES: usize = 4096;
/// File in which the launcher records how a container ended.
pub const CONTAINER_END_FILE: &str = "container-end";

/// `exit.json`: how a workload ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// Exit code, if the workload exited normally.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    /// Number of the terminating signal, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Error message if the workload failed to start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// Whether the node, rather than the user, caused the start failure in `failed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_fault: bool,
    /// Reason the outcome is unknown: the exit was not observed, or the node was shutting down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// Wall-clock exit time.
    pub at_us: u64,
    /// Exit time on CLOCK_BOOTTIME. Missing in records of earlier versions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boottime_us: Option<u64>,
}

impl ExitRecord {
    /// Returns the exit time on both clocks.
    pub fn at(&self) -> Now {
        let wall_us = self.at_us;
        let measured = self.boottime_us.map(|boottime_us| Now {
            boottime_us,
            wall_us,
        });
        measured.unwrap_or_else(|| clock::at(wall_us))
    }
}

/// Reserves disk space for the exit record. Otherwise a full disk would make the run count as lost and restart.
pub fn reserve_exit_space(folder: &Path) -> io::Result<()> {
    fs::write(folder.join(NEW_EXIT), [0; EXIT_RESERVED_BYTES])
}

/// Writes the exit record atomically, using the reserved space.
pub fn write_exit(folder: &Path, exit: &ExitRecord) -> io::Result<()> {
    let _crash_point = agent_host::crash_points::around("persist", EXIT);
    let content = serde_json::to_vec(exit)?;
    let temporary = folder.join(NEW_EXIT);
    // Truncate after writing, because truncating first would release the reserved space.
    let mut options = File::options();
    let mut file = options
        .write(true)
        .create(true)
        .truncate(false)
        .open(&temporary)?;
    file.write_all(&content)?;
    file.set_len(content.len() as u64)?;
    fs::rename(&temporary, folder.join(EXIT))
}

/// Reads the exit record from an attempt's folder, if there is one.
pub fn read_exit(folder: &Path) -> Option<ExitRecord> {
    let path = folder.join(EXIT);
    let exit = serde_json::from_slice(&fs::read(&path).ok()?);
    exit.inspect_err(|error| {
        tracing::error!(path = %path.display(), %error, "corrupt exit record, treating the run as lost");
    })
    .ok()
}

/// How a container ended, as observed by the launcher.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerEnd {
    /// The daemon sent the container a stop signal.
    Stopped,
    /// The container exited on its own.
    Ended,
    /// The Docker daemon exited while the container was running.
    LeftRunning,
}

pub fn read_container_end(attempt: &Path) -> Option<ContainerEnd> {
    serde_json::from_slice(&fs::read(attempt.join(CONTAINER_END_FILE)).ok()?).ok()
}

/// Returns whether the signal number in a Docker event is SIGKILL or SIGTERM. Other signals are warnings.
pub fn is_stop_signal(signal: &str) -> bool {
    matches!(signal, "9" | "15")
}
