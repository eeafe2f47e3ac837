//! Sends outputs and their report to the coordinator.

use super::file::Output;
use crate::session::transfer::{TransferClient, TransferError};
use agent_core::Key;
use agent_host::beneath;
use agent_host::tree::{self, blocking};
use cap_std::fs::Dir;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use platform_spec::outputs::{OutputReport, OutputStatus};
use serde_json::json;
use std::io::{self, Seek as _};
use std::sync::Arc;

const PARALLEL_UPLOADS: usize = 8;
/// Maximum files listed in one journal record, which keeps it below the size limit even with the longest paths.
const FILES_PER_RECORD: usize = 1000;

pub(super) struct Uploader<'a> {
    pub(super) transfer: &'a TransferClient,
    pub(super) key: Key,
    pub(super) epoch: u64,
}

impl Uploader<'_> {
    /// Uploads the files with status `Stored` as artifacts. A permanent error sets the status to `Failed`.
    pub(super) async fn upload(
        &self,
        folder: &Arc<Dir>,
        files: &mut [Output],
    ) -> Result<(), TransferError> {
        // Prefix by rank, because nodes often write the same file names.
        let prefix = match self.key.member {
            0 => String::new(),
            member => format!("node-{member}/"),
        };
        for batch in files.chunks_mut(FILES_PER_RECORD) {
            let uploads: Vec<_> = batch
                .iter_mut()
                .map(|file| self.put(folder, file))
                .collect();
            stream::iter(uploads)
                .buffer_unordered(PARALLEL_UPLOADS)
                .try_collect::<()>()
                .await?;
            let stored: Vec<_> = batch.iter()
                .filter(|file| file.status == OutputStatus::Stored)
                .map(|file| json!({"path": prefix.clone() + &file.name(), "sha256": file.sha256, "size_bytes": file.stamp.size_bytes}))
                .collect();
            if !stored.is_empty() {
                let record = json!({"k": "outputs", "attempt": self.key.attempt, "files": stored});
                self.transfer.record(self.key, self.epoch, record).await?;
            }
        }
        Ok(())
    }

    async fn put(&self, folder: &Arc<Dir>, file: &mut Output) -> Result<(), TransferError> {
        if file.status != OutputStatus::Stored || file.sha256.is_some() {
            return Ok(());
        }
        let (folder, path) = (Arc::clone(folder), file.path.clone());
        let hash = move || {
            let mut content = beneath::open(&folder, &path)?;
            let hashed = tree::copy_hashed(&content, io::sink())?;
            content.rewind()?;
            Ok((content, hashed))
        };
        let stored = match blocking(hash).await {
            Ok((content, hashed)) => self
                .transfer
                .put(hashed.0.clone(), content)
                .await
                .map(|()| hashed),
            Err(error) => Err(error.into()),
        };
        match stored {
            Ok((sha256, size_bytes)) => {
                (file.sha256, file.stamp.size_bytes) = (Some(sha256), size_bytes)
            }
            Err(
                error @ (TransferError::Disk(_)
                | TransferError::Rejected(_)
                | TransferError::HashMismatch(_)),
            ) => {
                tracing::warn!(run = %self.key, path = file.name(), %error, "failed to store an output");
                file.status = OutputStatus::Failed;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    pub(super) async fn report(&self, report: &OutputReport) -> Result<(), TransferError> {
        self.transfer
            .record(
                self.key,
                self.epoch,
                json!({"k": "output_report", "report": report}),
            )
            .await
    }
}
