//! What the agent stores about an attempt's checkpoints and outputs. It lies outside the attempt's folder, which the
//! workload can write.

use super::Attempt;
use agent_host::disk::replace;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// `attempts/run-17-1-0.state` for `attempts/run-17-1-0`. It is created on first use.
pub fn folder(attempt: &Path) -> PathBuf {
    attempt.with_extension("state")
}

/// Whether a value is stored under this name.
pub fn exists(attempt: &Attempt, name: &str) -> bool {
    folder(&attempt.folder).join(name).exists()
}

/// `None` if the file is missing, or a power loss has damaged it.
pub fn load<T: DeserializeOwned>(attempt: &Attempt, name: &str) -> Option<T> {
    serde_json::from_slice(&fs::read(folder(&attempt.folder).join(name)).ok()?).ok()
}

/// Stores a value under this name, atomically.
pub fn save(attempt: &Attempt, name: &str, value: &impl Serialize) -> io::Result<()> {
    let folder = folder(&attempt.folder);
    fs::create_dir_all(&folder)?;
    replace(&folder, name, &serde_json::to_vec(value)?)
}

/// For state that only a restarted agent needs: a full disk must not stop the uploads that would free it.
pub fn save_or_warn(attempt: &Attempt, name: &str, value: &impl Serialize) {
    if let Err(error) = save(attempt, name, value) {
        tracing::warn!(run = %attempt.key(), %error, "failed to write {name}");
    }
}
