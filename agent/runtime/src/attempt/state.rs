//! An attempt's checkpoint and output state. It is kept out of the attempt folder, where the workload can write.

use super::Attempt;
use agent_host::disk::replace;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns the state folder, e.g. `attempts/run-17-1-0.state`. It is created on first use.
pub fn folder(attempt: &Path) -> PathBuf {
    attempt.with_extension("state")
}

pub fn exists(attempt: &Attempt, name: &str) -> bool {
    folder(&attempt.folder).join(name).exists()
}

/// Loads a value. Returns `None` if the file is missing or corrupt, e.g. after a power loss.
pub fn load<T: DeserializeOwned>(attempt: &Attempt, name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(folder(&attempt.folder).join(name)).ok()?).ok()
}

pub fn save(attempt: &Attempt, name: &str, value: &impl Serialize) -> io::Result<()> {
    let folder = folder(&attempt.folder);
    fs::create_dir_all(&folder)?;
    replace(&folder, name, &serde_json::to_vec(value)?)
}

/// Saves state needed only after a restart. Errors are only logged, so that a full disk does not block uploads.
pub fn save_or_warn(attempt: &Attempt, name: &str, value: &impl Serialize) {
    if let Err(error) = save(attempt, name, value) {
        tracing::warn!(run = %attempt.key(), %error, "failed to write {name}");
    }
}
