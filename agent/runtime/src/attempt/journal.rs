//! Journal records that the agent writes for an attempt. Each has a fixed writer id, so a repeat is stored once.

use super::Attempt;
use agent_core::Key;
use agent_host::beneath;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::io;
use std::path::{Path, PathBuf};

/// Derives a stable writer id in the SDK's format from a name and a rank.
pub fn writer(name: &str, key: Key) -> String {
    let digest = Sha256::digest(format!("{name} of {key}"));
    format!("w-{}", hex::encode(&digest[..8]))
}

/// Formats a record as the first line of a journal.
pub fn first_line(mut record: Value) -> String {
    record["s"] = 1.into();
    format!("{record}\n")
}

/// Writes a journal record to disk, for the agent to upload. Repeats with the same `name` are stored only once.
pub(crate) fn record(attempt: &Attempt, name: &str, record: Value) -> io::Result<()> {
    let Some(spool) = beneath::root(&attempt.spool())? else {
        return Ok(());
    };
    let folder = Path::new(&attempt.tracked_run()).join(writer(name, attempt.key()));
    spool.create_dir_all(&folder)?;
    beneath::replace(
        &spool.open_dir(&folder)?,
        "00000001.ndjson",
        first_line(record).as_bytes(),
    )
}

impl Attempt {
    /// Returns the folder of the device metrics journal, relative to the spool. It is stable across agent restarts.
    pub fn device_journal(&self) -> PathBuf {
        PathBuf::from(self.tracked_run()).join(writer("devices", self.key()))
    }
}
