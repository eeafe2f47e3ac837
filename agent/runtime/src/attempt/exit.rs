//! How an attempt ended, as the launcher writes it into the attempt's folder.

use agent_core::Now;
use agent_host::clock;
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;

/// Created before a workload is forked. Only who creates it may fork, so that an attempt never starts twice.
pub const STARTED: &str = "started.json";
/// Written by rename once the workload has ended.
const EXIT: &str = "exit.json";
/// [`write_exit`] writes here before it renames.
const NEW_EXIT: &str = "exit.json.new";
/// Longer than any [`ExitRecord`].
const EXIT_RESERVED_BYTES: usize = 4096;
/// What the launcher saw of a container's end.
pub const CONTAINER_END_FILE: &str = "container-end";

/// `exit.json`: how a workload ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExitRecord {
    /// Exit code, unless signalled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<i32>,
    /// Signal, unless exited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// It never started, and why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failed: Option<String>,
    /// With `failed`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_fault: bool,
    /// Why its exit does not tell whether it succeeded: nobody saw it, or its node was being stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<String>,
    /// Wall clock.
    pub at_us: u64,
    /// CLOCK_BOOTTIME; earlier versions did not say it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boottime_us: Option<u64>,
}

impl ExitRecord {
    /// When, by both clocks.
    pub fn at(&self) -> Now {
        let wall_us = self.at_us;
        let measured = self.boottime_us.map(|boottime_us| Now {
            boottime_us,
            wall_us,
        });
        measured.unwrap_or_else(|| clock::at(wall_us))
    }
}

/// Reserves disk space for the exit record. If the disk were full by then, the run would count as lost and start again.
pub fn reserve_exit_space(folder: &Path) -> io::Result<()> {
    fs::write(folder.join(NEW_EXIT), [0; EXIT_RESERVED_BYTES])
}

/// Writes down how a workload has ended, so that a reader sees all of it or nothing, into the room that was kept for it.
pub fn write_exit(folder: &Path, exit: &ExitRecord) -> io::Result<()> {
    let _crash_point = agent_host::crash_points::around("persist", EXIT);
    let content = serde_json::to_vec(exit)?;
    let temporary = folder.join(NEW_EXIT);
    // Cut to its length afterwards: cutting it first would give the room away.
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

/// How the workload of the attempt with this folder ended, if it has.
pub fn read_exit(folder: &Path) -> Option<ExitRecord> {
    let path = folder.join(EXIT);
    let exit = serde_json::from_slice(&fs::read(&path).ok()?);
    exit.inspect_err(|error| {
        tracing::error!(path = %path.display(), %error, "corrupt exit record, treating the run as lost");
    })
    .ok()
}

/// What the launcher saw of a container's end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ContainerEnd {
    /// The engine told it to end.
    Stopped,
    /// It ended without being told to.
    Ended,
    /// The engine went away and left it running.
    LeftRunning,
}

/// What the launcher recorded of the container of the attempt with this folder.
pub fn read_container_end(attempt: &Path) -> Option<ContainerEnd> {
    serde_json::from_slice(&fs::read(attempt.join(CONTAINER_END_FILE)).ok()?).ok()
}

/// Whether an engine that sends a container this signal stops it: SIGKILL or SIGTERM. Others only warn.
pub fn is_stop_signal(signal: &str) -> bool {
    matches!(signal, "9" | "15")
}
