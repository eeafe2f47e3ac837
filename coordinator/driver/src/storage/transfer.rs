//! A snapshot on its way from the leader's file to this member's: the same bytes, in chunks, checked
//! before raft hears of it.

use super::snapshots::SyncingWriter;
use super::{Disk, StoreError, snapshots};
use coordinator_core::state::State;
use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// A snapshot of which a part is here.
pub struct IncomingSnapshot {
    path: PathBuf,
    file: SyncingWriter,
    disk: Arc<dyn Disk>,
}

/// A whole one, durable, and the state that it holds.
pub struct ReceivedSnapshot {
    /// The state.
    pub state: Box<State>,
    /// Its file, until the store puts it in place.
    pub path: PathBuf,
}

impl IncomingSnapshot {
    /// Begins beside the snapshots of a member's folder.
    ///
    /// # Errors
    ///
    /// What the disk says.
    pub fn create(directory: &Path, disk: Arc<dyn Disk>) -> Result<Self, StoreError> {
        // One that was taken and is not in place yet must not be written over.
        static NEXT_ID: AtomicU64 = AtomicU64::new(0);
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let path = directory
            .join("snapshots")
            .join(format!("received-{number}.part"));
        let file = File::create(&path).map_err(|error| StoreError::io(&path, error))?;
        let file = SyncingWriter::new(file);
        Ok(Self { path, file, disk })
    }

    /// Adds the next bytes.
    ///
    /// # Errors
    ///
    /// What the disk says.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.disk
            .before_write(bytes.len())
            .and_then(|()| self.file.write_all(bytes))
            .map_err(|error| StoreError::io(&self.path, error))
    }

    /// Makes it durable and reads it.
    ///
    /// # Errors
    ///
    /// What the disk says, or that the bytes are not those that the leader wrote.
    pub fn finish(self) -> Result<ReceivedSnapshot, StoreError> {
        self.disk
            .before_sync()
            .and_then(|()| self.file.file().sync_all())
            .map_err(|error| StoreError::io(&self.path, error))?;
        let (_, state) = snapshots::load(&self.path).inspect_err(|_| {
            // Broken off, or not what was sent; the leader sends it again.
            let _ = std::fs::remove_file(&self.path);
        })?;
        Ok(ReceivedSnapshot {
            state: Box::new(state),
            path: self.path,
        })
    }
}

/// The file of a member's own snapshot, to be sent as it is; gone when a newer one has replaced it.
///
/// # Errors
///
/// What the disk says.
pub fn open_snapshot(directory: &Path, index: u64) -> Result<File, StoreError> {
    let path = snapshots::path_of(&directory.join("snapshots"), index);
    snapshots::open(&path).map_err(|error| StoreError::io(&path, error))
}
