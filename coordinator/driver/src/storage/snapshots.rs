//! Snapshot files: the encoded state followed by its BLAKE3 hash. They are written atomically (temporary file, fsync,
//! rename, folder fsync) and verified before decoding.

use super::StoreError;
use super::disk::Disk;
use coordinator_core::state::State;
use coordinator_replica::{CodecError, read_snapshot, write_snapshot};
use raft::eraftpb::SnapshotMetadata;
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Seek as _, Write};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const CHECKSUM_BYTES: u64 = 32;
const BUFFER_BYTES: usize = 256 * 1024;

/// Bytes freed per step when deleting a large file. Each step stalls log syncs for only a few milliseconds.
const TRUNCATE_STEP_BYTES: u64 = 4 * 1024 * 1024;

pub(super) fn newest(folder: &Path) -> Result<Option<(u64, PathBuf)>, StoreError> {
    Ok(list(folder)?.into_iter().max())
}

fn list(folder: &Path) -> Result<Vec<(u64, PathBuf)>, StoreError> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).map_err(|error| StoreError::io(folder, error))? {
        let path = entry.map_err(|error| StoreError::io(folder, error))?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "snap")
            && let Some(index) = path
                .file_stem()
                .and_then(|stem| stem.to_str())
                .and_then(|stem| stem.parse().ok())
        {
            found.push((index, path));
        }
    }
    Ok(found)
}

/// Removes partially received snapshots left by a previous process.
pub(super) fn remove_received(folder: &Path) -> Result<(), StoreError> {
    remove_with_extension(folder, "part")
}

/// Removes snapshots before `index`, and temporary files of interrupted saves.
pub(super) fn remove_older(folder: &Path, index: u64) -> Result<(), StoreError> {
    for (older, path) in list(folder)? {
        if older < index {
            remove_in_steps(&path).map_err(|error| StoreError::io(&path, error))?;
        }
    }
    remove_with_extension(folder, "new")
}

/// Deletes a file by truncating it in steps. Freeing 1 GB at once blocks all fsyncs for about half a second.
fn remove_in_steps(path: &Path) -> std::io::Result<()> {
    let file = File::options().write(true).open(path)?;
    // Truncate only if no reader holds a shared lock. Otherwise just unlink the file, so that readers can finish.
    if file.try_lock().is_ok() {
        let mut length = file.metadata()?.len();
        while let Some(shorter) = length.checked_sub(TRUNCATE_STEP_BYTES) {
            file.set_len(shorter)?;
            length = shorter;
        }
    }
    std::fs::remove_file(path)
}

fn remove_with_extension(folder: &Path, extension: &str) -> Result<(), StoreError> {
    for entry in std::fs::read_dir(folder)
        .map_err(|error| StoreError::io(folder, error))?
        .flatten()
    {
        if entry
            .path()
            .extension()
            .is_some_and(|found| found == extension)
        {
            std::fs::remove_file(entry.path())
                .map_err(|error| StoreError::io(&entry.path(), error))?;
        }
    }
    Ok(())
}

/// Bytes written between syncs. Kept small because the log's fdatasync waits for all unsynced data on the disk.
const MAX_UNSYNCED_BYTES: usize = 4 * 1024 * 1024;

/// A file writer that syncs periodically, so that a large file does not stall other syncs.
pub(super) struct SyncingWriter {
    file: File,
    unsynced_bytes: usize,
}

impl SyncingWriter {
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            unsynced_bytes: 0,
        }
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }
}

impl Write for SyncingWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        let count = self.file.write(bytes)?;
        self.unsynced_bytes += count;
        if self.unsynced_bytes >= MAX_UNSYNCED_BYTES {
            self.unsynced_bytes = 0;
            self.file.sync_data()?;
        }
        Ok(count)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.file.flush()
    }
}

struct HashingWriter {
    inner: SyncingWriter,
    hasher: blake3::Hasher,
    disk: Arc<dyn Disk>,
}

impl Write for HashingWriter {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.disk.before_write(bytes.len())?;
        let count = self.inner.write(bytes)?;
        self.hasher.update(&bytes[..count]);
        Ok(count)
    }

    fn flush(&mut self) -> std::io::Result<()> {
        self.inner.flush()
    }
}

/// Saves a snapshot and returns its size in bytes.
pub(super) fn save(
    folder: &Path,
    metadata: &SnapshotMetadata,
    state: &State,
    disk: &Arc<dyn Disk>,
) -> Result<u64, StoreError> {
    save_with(folder, metadata.index, disk, |writer| {
        write_snapshot(writer, metadata, state)
    })
}

/// Renames a received snapshot into place. The file is already synced and verified.
pub(super) fn install(folder: &Path, index: u64, received: &Path) -> Result<(), StoreError> {
    let path = path_of(folder, index);
    std::fs::rename(received, &path)
        .and_then(|()| File::open(folder)?.sync_all())
        .map_err(|error| StoreError::io(&path, error))
}

pub(super) fn path_of(folder: &Path, index: u64) -> PathBuf {
    folder.join(format!("{index:020}.snap"))
}

fn save_with(
    folder: &Path,
    index: u64,
    disk: &Arc<dyn Disk>,
    write: impl FnOnce(&mut dyn Write) -> Result<(), CodecError>,
) -> Result<u64, StoreError> {
    let path = path_of(folder, index);
    let temp_path = folder.join(format!("{index:020}.new"));
    let result = (|| {
        let io = |error| StoreError::io(&temp_path, error);
        let file = File::create(&temp_path).map_err(io)?;
        let hashed = HashingWriter {
            inner: SyncingWriter::new(file),
            hasher: blake3::Hasher::new(),
            disk: Arc::clone(disk),
        };
        let mut writer = BufWriter::with_capacity(BUFFER_BYTES, hashed);
        write(&mut writer).map_err(|source| match source {
            CodecError::Io(error) => StoreError::io(&temp_path, error),
            source => StoreError::Codec {
                path: temp_path.display().to_string(),
                source,
            },
        })?;
        let mut hashed = writer
            .into_inner()
            .map_err(|error| io(error.into_error()))?;
        let checksum = hashed.hasher.finalize();
        hashed.inner.write_all(checksum.as_bytes()).map_err(io)?;
        disk.before_sync()
            .and_then(|()| hashed.inner.file().sync_all())
            .map_err(io)?;
        let bytes = hashed.inner.file().metadata().map_err(io)?.len();
        std::fs::rename(&temp_path, &path).map_err(io)?;
        File::open(folder)
            .and_then(|folder| folder.sync_all())
            .map_err(io)?;
        Ok(bytes)
    })();
    if result.is_err() {
        // Ignore errors: a leftover temporary file is removed at the next start.
        let _ = std::fs::remove_file(&temp_path);
    }
    result
}

/// Opens a snapshot file, which stays readable even if a newer snapshot replaces it.
pub(super) fn open(path: &Path) -> std::io::Result<File> {
    let file = File::open(path)?;
    // Locking fails if the snapshot has been superseded and is being deleted.
    file.try_lock_shared()?;
    if file.metadata()?.nlink() == 0 {
        return Err(std::io::ErrorKind::NotFound.into());
    }
    Ok(file)
}

/// Reads a snapshot and verifies its checksum.
pub(super) fn load(path: &Path) -> Result<(SnapshotMetadata, State), StoreError> {
    let io = |error| StoreError::io(path, error);
    let damaged = |reason: &str| StoreError::Damaged {
        path: path.display().to_string(),
        reason: reason.to_owned(),
    };
    let length = std::fs::metadata(path).map_err(io)?.len();
    let body = length
        .checked_sub(CHECKSUM_BYTES)
        .ok_or_else(|| damaged("snapshot is truncated"))?;
    let mut file = open(path).map_err(io)?;
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader((&mut file).take(body)).map_err(io)?;
    let mut checksum = [0; CHECKSUM_BYTES as usize];
    file.read_exact(&mut checksum).map_err(io)?;
    if hasher.finalize() != checksum {
        return Err(damaged("snapshot checksum mismatch"));
    }
    file.rewind().map_err(io)?;
    let reader = BufReader::with_capacity(BUFFER_BYTES, file.take(body));
    read_snapshot(reader).map_err(|source| StoreError::Codec {
        path: path.display().to_string(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_snapshot_stays_readable_after_removal() {
        let folder = tempfile::tempdir().unwrap();
        let content = vec![7; 2 * TRUNCATE_STEP_BYTES as usize + 1];
        for index in [1, 2] {
            std::fs::write(path_of(folder.path(), index), &content).unwrap();
        }
        let mut reader = open(&path_of(folder.path(), 1)).unwrap();
        remove_older(folder.path(), 3).unwrap();
        assert!(list(folder.path()).unwrap().is_empty());
        let mut read = Vec::new();
        reader.read_to_end(&mut read).unwrap();
        assert_eq!(read.len(), content.len());
    }
}
