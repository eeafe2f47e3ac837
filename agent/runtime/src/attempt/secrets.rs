//! Stores secrets as files on a tmpfs, so that they never reach a record, the environment, a log or a disk.
//!
//! Each rank has a folder under `/dev/shm`, removed when the rank ends. Its name derives from the attempt folder, so a
//! restarted agent can find it. An agent's folders share one parent, which is hidden from process workloads if mount
//! namespaces are available. Otherwise those workloads, running as one user, can read each other's secrets.

use crate::attempt::{Attempt, LaunchFailure};
use agent_core::Key;
use agent_host::beneath;
use futures::future::BoxFuture;
use rustix::fs::statfs;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

const TMPFS_ROOT: &str = "/dev/shm";
const FOLDER_PREFIX: &str = "platform-secrets-";
/// The file system type that statfs(2) reports for a tmpfs.
const TMPFS_MAGIC: i64 = 0x0102_1994;

/// Provides secret values. Implemented by the coordinator client and by tests.
pub trait SecretSource: Send + Sync + std::fmt::Debug + 'static {
    /// Fetches the secrets that a rank may read, keyed by name.
    fn secrets(
        &self,
        key: Key,
        epoch: u64,
    ) -> BoxFuture<'_, Result<HashMap<String, Vec<u8>>, LaunchFailure>>;
}

/// Returns the attempt's secrets folder, or `None` if it requested no secrets.
pub fn folder(attempt: &Attempt) -> Option<PathBuf> {
    let secrets = &attempt.assignment.workload.secrets;
    (!secrets.is_empty()).then(|| path(&attempt.folder))
}

fn path(attempt: &Path) -> PathBuf {
    parent_folder(attempt).join(digest(attempt))
}

/// Returns the parent of all secrets folders of this attempt's agent.
pub fn parent_folder(attempt: &Path) -> PathBuf {
    tmpfs_path(FOLDER_PREFIX, attempt.parent().unwrap_or(attempt))
}

/// Returns the secrets folder used by agents before 0.2, whose attempts may still be running.
fn legacy_path(attempt: &Path) -> PathBuf {
    tmpfs_path(FOLDER_PREFIX, attempt)
}

/// Maps a folder on disk to a unique folder on the tmpfs.
pub(crate) fn tmpfs_path(name: &str, folder: &Path) -> PathBuf {
    Path::new(TMPFS_ROOT).join(format!("{name}{}", digest(folder)))
}

fn digest(folder: &Path) -> String {
    let digest = Sha256::digest(folder.as_os_str().as_encoded_bytes());
    hex::encode(&digest[..8])
}

/// Fetches the secrets and writes them to the tmpfs. Returns their values by name. Idempotent.
pub(crate) async fn materialize(
    attempt: &Attempt,
    source: &dyn SecretSource,
) -> Result<HashMap<String, Vec<u8>>, LaunchFailure> {
    let values = source.secrets(attempt.key(), attempt.assignment.epoch);
    let values = values.await?;
    let folder = path(&attempt.folder);
    write(&folder, &values).map_err(|error| {
        let _ = fs::remove_dir_all(&folder);
        LaunchFailure::node(format!(
            "failed to write secrets to {}: {error}",
            folder.display()
        ))
    })?;
    Ok(values)
}

/// Returns the folder with the agent's own copy of the values, for masking. The workload may delete its secrets, and
/// its log is uploaded after they are removed.
fn copy_path(attempt: &Path) -> PathBuf {
    path(attempt).with_extension("copy")
}

pub(super) fn write_copy(attempt: &Path, values: &HashMap<String, Vec<u8>>) -> io::Result<()> {
    write(&copy_path(attempt), values)
}

/// Reads the agent's copy of the values. Returns `None` if it is lost, as after a reboot.
pub(super) fn read_copy(attempt: &Path) -> io::Result<Option<SecretValues>> {
    let folder = copy_path(attempt);
    if check_owner(&folder).is_err() {
        return Ok(None);
    }
    let values: io::Result<Vec<_>> =
        fs::read_dir(folder).and_then(|files| files.map(|file| fs::read(file?.path())).collect());
    match values {
        Ok(values) => Ok((!values.is_empty()).then_some(SecretValues(values))),
        // The attempt is being removed while somebody still reads its log.
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

pub(super) fn remove_copy(attempt: &Path) -> io::Result<()> {
    remove_folder(&copy_path(attempt))?;
    // Remove the parent folder too if it is now empty.
    let _ = fs::remove_dir(parent_folder(attempt));
    Ok(())
}

fn write(folder: &Path, values: &HashMap<String, Vec<u8>>) -> io::Result<()> {
    if statfs(TMPFS_ROOT)?.f_type != TMPFS_MAGIC {
        return Err(io::Error::other(format!(
            "{TMPFS_ROOT} is not a tmpfs; mount one there"
        )));
    }
    remove_folder(folder)?;
    let _crash_point = agent_host::crash_points::around("persist", "secrets");
    match create_folder(folder) {
        // Retry, because another run's cleanup has just removed the empty parent folder.
        Err(error) if error.kind() == io::ErrorKind::NotFound => create_folder(folder)?,
        result => result?,
    }
    for (name, value) in values {
        // Defense in depth against path traversal; the coordinator already validates names.
        if name.contains('/') || name.starts_with('.') {
            return Err(io::Error::other(format!("invalid secret name {name:?}")));
        }
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o400)
            .open(folder.join(name))?;
        file.write_all(value)?;
    }
    Ok(())
}

fn create_folder(folder: &Path) -> io::Result<()> {
    let mut private = DirBuilder::new();
    private.mode(0o700);
    if let Some(parent) = folder.parent() {
        match private.create(parent) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => check_owner(parent)?,
        }
    }
    private.create(folder)
}

/// The values of an attempt's secrets, held in memory until its outputs have been scanned for leaked secrets.
#[derive(Clone, Default)]
pub struct SecretValues(pub Vec<Vec<u8>>);

impl std::fmt::Debug for SecretValues {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} secrets", self.0.len())
    }
}

/// Reads the attempt's secrets. Returns `None` if any is missing, e.g. after a reboot.
pub fn values(attempt: &Attempt) -> Option<SecretValues> {
    /// Maximum bytes read per secret, because the workload may have replaced a secret with a large file.
    const MAX_BYTES: u64 = 1 << 20;
    let read = |name: &String| {
        let folder = beneath::root(&path(&attempt.folder)).ok()??;
        let mut value = Vec::new();
        beneath::open(&folder, name)
            .ok()?
            .take(MAX_BYTES)
            .read_to_end(&mut value)
            .ok()?;
        Some(value.trim_ascii().to_vec())
    };
    let names = attempt.assignment.workload.secrets.iter();
    names.map(read).collect::<Option<_>>().map(SecretValues)
}

/// Removes the attempt's secrets, if any.
pub fn remove(attempt: &Path) -> io::Result<()> {
    remove_folder(&path(attempt))?;
    // Remove the parent folder too if it is now empty.
    let _ = fs::remove_dir(parent_folder(attempt));
    remove_folder(&legacy_path(attempt))
}

fn remove_folder(folder: &Path) -> io::Result<()> {
    match check_owner(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
        Ok(()) => fs::remove_dir_all(folder),
    }
}

/// Verifies that we own the folder: `/dev/shm` is world-writable and the names are predictable.
fn check_owner(folder: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(folder)?;
    if !metadata.is_dir() || metadata.uid() != rustix::process::geteuid().as_raw() {
        return Err(io::Error::other(
            "path exists but is not a folder owned by the agent",
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt as _;

    #[test]
    fn secret_files_are_owner_only_and_removable() {
        let attempts = tempfile::tempdir().unwrap();
        let attempt = attempts.path().join("run-1-1-0");
        let folder = path(&attempt);
        let values = HashMap::from([("HF_TOKEN".to_owned(), b"s3cret".to_vec())]);
        write(&folder, &values).unwrap();
        let file = folder.join("HF_TOKEN");
        assert_eq!(fs::read(&file).unwrap(), b"s3cret");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&folder), mode(&file)), (0o700, 0o400));
        write(&folder, &HashMap::new()).unwrap();
        assert!(!file.exists(), "stale secret should be removed");
        remove(&attempt).unwrap();
        assert!(!parent_folder(&attempt).exists());
        fs::create_dir(legacy_path(&attempt)).unwrap();
        remove(&attempt).unwrap();
        assert!(!legacy_path(&attempt).exists());
    }

    #[test]
    fn write_rejects_symlinks_and_path_traversal() {
        let attempts = tempfile::tempdir().unwrap();
        let attempt = attempts.path().join("run-1-1-0");
        let (parent, folder) = (parent_folder(&attempt), path(&attempt));
        let value = |name: &str| HashMap::from([(name.to_owned(), b"s3cret".to_vec())]);
        std::os::unix::fs::symlink(attempts.path(), &parent).unwrap();
        assert!(write(&folder, &value("KEY")).is_err());
        fs::remove_file(&parent).unwrap();
        fs::create_dir(&parent).unwrap();
        std::os::unix::fs::symlink(attempts.path(), &folder).unwrap();
        assert!(write(&folder, &value("KEY")).is_err());
        assert_eq!(fs::read_dir(&attempts).unwrap().count(), 0);
        fs::remove_file(&folder).unwrap();
        assert!(write(&folder, &value("../KEY")).is_err());
        remove(&attempt).unwrap();
    }
}
