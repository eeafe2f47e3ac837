//! Lists and hashes the files below a folder that a workload controls.

use cap_std::fs::{Dir, Metadata, MetadataExt as _};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

/// Longest path that is listed: the limit for artifact paths, minus room for a prefix. Also bounds the walk depth.
pub const MAX_PATH_BYTES: usize = 980;

/// Identifies a version of a file without reading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Stamp {
    pub size_bytes: u64,
    /// Modification time, since the Unix epoch.
    pub modified_us: u64,
    /// Inode number, which changes when the file is replaced.
    pub inode: u64,
}

impl Stamp {
    pub fn of(metadata: &Metadata) -> Self {
        let modified_us = metadata
            .mtime()
            .saturating_mul(1_000_000)
            .saturating_add(metadata.mtime_nsec() / 1000);
        Self {
            size_bytes: metadata.len(),
            modified_us: u64::try_from(modified_us).unwrap_or(0),
            inode: metadata.ino(),
        }
    }
}

/// Calls `visit` for each entry below `start`, parents first, and enters those for which it returns true. Links are not
/// resolved. Returns the paths that could not be read.
pub fn walk(
    root: &Dir,
    start: &Path,
    mut visit: impl FnMut(&Path, &Metadata) -> bool,
) -> Vec<PathBuf> {
    let (mut folders, mut unreadable) = (vec![start.to_owned()], Vec::new());
    while let Some(folder) = folders.pop() {
        let entries = root.read_dir(Path::new(".").join(&folder));
        let entries = entries.and_then(|entries| entries.collect::<io::Result<Vec<_>>>());
        let Some(entries) = entries
            .ok()
            .filter(|_| folder.as_os_str().len() < MAX_PATH_BYTES)
        else {
            unreadable.push(folder);
            continue;
        };
        for entry in entries {
            let path = folder.join(entry.file_name());
            match entry.metadata() {
                Ok(metadata) if visit(&path, &metadata) => folders.push(path),
                Ok(_) => {}
                Err(_) => unreadable.push(path),
            }
        }
    }
    unreadable
}

/// Copies a stream, and returns its SHA-256 and size.
pub fn copy_hashed(mut from: impl Read, mut to: impl Write) -> io::Result<(String, u64)> {
    let (mut hasher, mut size_bytes) = (Sha256::new(), 0);
    let mut buffer = vec![0; 256 << 10];
    loop {
        let length = from.read(&mut buffer)?;
        if length == 0 {
            return Ok((hex::encode(hasher.finalize()), size_bytes));
        }
        hasher.update(&buffer[..length]);
        to.write_all(&buffer[..length])?;
        size_bytes += length as u64;
    }
}

/// Runs file I/O off the async threads.
pub async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
