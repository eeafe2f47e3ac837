//! Allows one process at a time to use a data folder. The kernel releases the lock when its process ends; the lock
//! file names the holder.

use agent_host::file_lock::FileLock;
use cli_output::failure::{Failure, on_path};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io::{Read, Seek, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

/// Exclusive lock on a data folder, released on drop.
#[derive(Debug)]
pub struct DataFolderLock {
    file: File,
    _guard: FileLock,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct LockHolder {
    pid: u32,
    #[serde(default)]
    url: String,
}

/// Locks the data folder. If another process has the lock, the error identifies that process.
pub fn acquire(folder: &Path) -> Result<DataFolderLock, Failure> {
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(folder)
        .map_err(on_path("create", folder))?;
    let path = folder.join("lock");
    let mut file = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(&path)
        .map_err(on_path("open", &path))?;
    let Some(guard) = FileLock::take_over(&file).map_err(on_path("lock", &path))? else {
        let mut text = String::new();
        let _ = file.read_to_string(&mut text);
        let holder: LockHolder = serde_json::from_str(&text).unwrap_or_default();
        let message = format!(
            "{} is in use by another `platform up`, process {} at {}",
            folder.display(),
            holder.pid,
            holder.url
        );
        return Err(Failure::error(message).hint(format!(
            "use that instance, stop it with `kill {}`, or pass a different --data DIR",
            holder.pid
        )));
    };
    let mut lock = DataFolderLock {
        file,
        _guard: guard,
    };
    lock.record_holder("starting")
        .map_err(on_path("write", &path))?;
    Ok(lock)
}

/// Returns the URL that the folder's current or last holder recorded.
pub fn holder_url(folder: &Path) -> Option<String> {
    let holder: LockHolder =
        serde_json::from_slice(&std::fs::read(folder.join("lock")).ok()?).ok()?;
    Some(holder.url).filter(|url| url.starts_with("http"))
}

impl DataFolderLock {
    /// Writes this process's PID and URL to the lock file, so that a locked-out process can say who holds the lock.
    pub fn record_holder(&mut self, url: &str) -> std::io::Result<()> {
        let holder = LockHolder {
            pid: std::process::id(),
            url: url.to_owned(),
        };
        self.file.set_len(0)?;
        self.file.rewind()?;
        writeln!(self.file, "{}", serde_json::to_string(&holder)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_lock_fails_and_identifies_holder() {
        let folder = tempfile::tempdir().unwrap();
        let mut first = acquire(folder.path()).unwrap();
        first.record_holder("http://127.0.0.1:7477").unwrap();
        let error = acquire(folder.path()).unwrap_err();
        assert!(
            error.body.message.ends_with(&format!(
                "process {} at http://127.0.0.1:7477",
                std::process::id()
            )),
            "{error}"
        );
        drop(first);
        assert!(acquire(folder.path()).is_ok());
    }
}
