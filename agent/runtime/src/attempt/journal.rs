//! Journal records that the agent writes about an attempt. Each has a writer of its own, so that repeating it is harmless.

use super::Attempt;
use agent_core::Key;
use agent_host::beneath;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::io;
use std::path::{Path, PathBuf};

/// A writer id of the SDK's form that is the same for the same name and member.
pub fn writer(name: &str, key: Key) -> String {
    let digest = Sha256::digest(format!("{name} of {key}"));
    format!("w-{}", hex::encode(&digest[..8]))
}

/// A record as the first line of a journal.
pub fn first_line(mut record: Value) -> String {
    record["s"] = 1.into();
    format!("{record}\n")
}

/// Puts a record into the spool, from where the relay sends it. It is stored once for each `name`.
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
    /// Where the agent journals readings of its devices, beneath the spool. The writer's name, `w-` and 16 hexadecimal
    /// digits as the SDK's have it, is the same after a restart of the agent.
    pub fn device_journal(&self) -> PathBuf {
        PathBuf::from(self.tracked_run()).join(writer("devices", self.key()))
    }
}
