//! The temporary file of an upload. Receiving, writing and syncing overlap, so that neither network nor disk is idle.

use crate::DiskReserve;
use bytes::Bytes;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::Arc;
use tempfile::NamedTempFile;
use tokio::task::{JoinHandle, spawn_blocking};

/// Write buffer size: large enough to keep thread switches rare, small enough for many concurrent uploads.
const WRITE_BYTES: usize = 1 << 20;
/// Bytes written between background syncs. Without these, the kernel could leave all writing to the final sync.
const SYNC_BYTES: usize = 16 << 20;

type Task = Option<JoinHandle<io::Result<()>>>;

/// The temporary file of an upload. It is deleted on drop unless it has been renamed.
pub(super) struct StagedFile {
    file: Arc<NamedTempFile>,
    reserve: Option<Arc<DiskReserve>>,
    buffered: Vec<Bytes>,
    buffered_bytes: usize,
    unsynced_bytes: usize,
    write: Task,
    sync: Task,
}

impl StagedFile {
    pub(super) async fn create(
        folder: &Path,
        reserve: Option<Arc<DiskReserve>>,
    ) -> io::Result<Self> {
        let folder = folder.to_owned();
        let create = move || {
            std::fs::create_dir_all(&folder)?;
            // Use default permissions, so that a backup user can read the store.
            tempfile::Builder::new()
                .rand_bytes(16)
                .make_in(folder, |path| File::create_new(path))
        };
        Ok(Self {
            file: Arc::new(spawn_blocking(create).await??),
            reserve,
            buffered: Vec::new(),
            buffered_bytes: 0,
            unsynced_bytes: 0,
            write: None,
            sync: None,
        })
    }

    pub(super) fn name(&self) -> String {
        self.file
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned()
    }

    pub(super) async fn append(&mut self, chunk: Bytes) -> io::Result<()> {
        self.buffered_bytes += chunk.len();
        self.unsynced_bytes += chunk.len();
        self.buffered.push(chunk);
        if self.buffered_bytes >= WRITE_BYTES {
            self.start_write().await?;
        }
        if self.unsynced_bytes >= SYNC_BYTES
            && self.sync.as_ref().is_none_or(JoinHandle::is_finished)
        {
            self.start_sync().await?;
        }
        Ok(())
    }

    /// Makes the content durable.
    pub(super) async fn finish(&mut self) -> io::Result<()> {
        self.start_write().await?;
        join(&mut self.write).await?;
        self.start_sync().await?;
        join(&mut self.sync).await
    }

    /// Waits for in-flight writes and deletes the file. A plain drop could return before the file is deleted.
    pub(super) async fn discard(mut self) {
        let _ = join(&mut self.write).await;
        let _ = join(&mut self.sync).await;
        let _ = spawn_blocking(move || drop(self)).await;
    }

    async fn start_write(&mut self) -> io::Result<()> {
        join(&mut self.write).await?;
        let (file, chunks) = (Arc::clone(&self.file), std::mem::take(&mut self.buffered));
        let bytes = std::mem::take(&mut self.buffered_bytes) as u64;
        let reserve = self.reserve.clone();
        self.write = Some(spawn_blocking(move || {
            let _reservation = reserve.map(|reserve| reserve.admit(bytes)).transpose()?;
            chunks
                .iter()
                .try_for_each(|chunk| file.as_file().write_all(chunk))
        }));
        Ok(())
    }

    async fn start_sync(&mut self) -> io::Result<()> {
        // Check the result of every sync, because Linux reports a write-back error only once.
        join(&mut self.sync).await?;
        let file = Arc::clone(&self.file);
        self.unsynced_bytes = 0;
        self.sync = Some(spawn_blocking(move || file.as_file().sync_data()));
        Ok(())
    }
}

async fn join(task: &mut Task) -> io::Result<()> {
    match task.take() {
        Some(task) => task.await?,
        None => Ok(()),
    }
}
