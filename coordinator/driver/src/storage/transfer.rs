//! Chunked transfer of a snapshot file from the leader. The file is verified before it is passed to Raft.

use super::snapshots::SyncingWriter;
use super::{Disk, StoreError, snapshots};
use coordinator_core::state::State;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub struct IncomingSnapshot {
    path: PathBuf,
    file: SyncingWriter,
    disk: Arc<dyn Disk>,
}

/// A snapshot that has been received, synced and verified.
pub struct ReceivedSnapshot {
    pub state: Box<State>,
    /// Temporary path of the file until the store installs it.
    pub path: PathBuf,
}

impl IncomingSnapshot {
    /// Creates a temporary file in the member's snapshot folder.
    pub fn create(directory: &Path, disk: Arc<dyn Disk>) -> Result<Self, StoreError> {
        // Use a unique file name, to avoid overwriting a received snapshot that is not installed yet.
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let path = directory
            .join("snapshots")
            .join(format!("received-{number}.part"));
        let file = File::create(&path).map_err(|error| StoreError::io(&path, error))?;
        let file = SyncingWriter::new(file);
        Ok(Self { path, file, disk })
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.disk
            .before_write(bytes.len())
            .and_then(|()| self.file.write_all(bytes))
            .map_err(|error| StoreError::io(&self.path, error))
    }

    /// Syncs and decodes the snapshot. Fails on I/O errors or a checksum mismatch.
    pub fn finish(self) -> Result<ReceivedSnapshot, StoreError> {
        self.disk
            .before_sync()
            .and_then(|()| self.file.file().sync_all())
            .map_err(|error| StoreError::io(&self.path, error))?;
        let (_, state) = snapshots::load(&self.path).inspect_err(|_| {
            // Delete the truncated or corrupt file. The leader will resend the snapshot.
            let _ = std::fs::remove_file(&self.path);
        })?;
        Ok(ReceivedSnapshot {
            state: Box::new(state),
            path: self.path,
        })
    }
}

/// Opens a local snapshot file for sending. Fails if a newer snapshot has replaced it.
pub fn open_snapshot(directory: &Path, index: u64) -> Result<File, StoreError> {
    let path = snapshots::path_of(&directory.join("snapshots"), index);
    snapshots::open(&path).map_err(|error| StoreError::io(&path, error))
}
