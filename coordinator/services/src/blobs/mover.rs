//! Moves the files on this coordinator's disk to the bucket.
//!
//! This performs a migration, and catches up after an outage of the store. It records no progress: whatever is still
//! on the disk remains to be done.

use super::{Blobs, Bucket};
use coordinator_tracking::{BlobError, BlobId, hex};
use futures::StreamExt as _;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(1);
const PAUSE_AFTER_ERROR: Duration = Duration::from_secs(5);
const CONCURRENT_MOVES: usize = 4;

pub(super) async fn run(blobs: &Blobs) {
    loop {
        tokio::time::sleep(PAUSE).await;
        if blobs.setting.url().is_some()
            && let Err(error) = pass(blobs).await
        {
            tracing::warn!(%error, "failed to move some files to the bucket; retrying");
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

async fn pass(blobs: &Blobs) -> Result<(), BlobError> {
    let mut files = Vec::from_iter(blobs.local.inventory().await?.stored);
    let waiting = metrics::gauge!("coordinator_files_awaiting_bucket");
    waiting.set(files.len() as f64);
    if !matches!(blobs.writable_bucket().await, Ok(Some(_))) {
        // Nothing can move, so do not list a large store every second.
        tokio::time::sleep(Duration::from_micros(100 * files.len() as u64)).await;
        return Ok(());
    }
    // Start at an arbitrary file, so that the coordinators do not all upload the same one.
    let start = coordinator_driver::now_us() as usize % files.len().max(1);
    files.rotate_left(start);
    let move_one = |file: BlobId| async move {
        match blobs.writable_bucket().await? {
            Some(bucket) => blobs.move_to(&bucket, &hex(&file)).await.map(|()| true),
            None => Ok(false),
        }
    };
    let mut moves = futures::stream::iter(files)
        .map(move_one)
        .buffer_unordered(CONCURRENT_MOVES);
    let mut outcome = Ok(());
    while let Some(moved) = moves.next().await {
        match moved {
            Ok(true) => {
                waiting.decrement(1);
                metrics::counter!("coordinator_files_moved_total").increment(1);
            }
            Ok(false) | Err(BlobError::NotFound(_)) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

impl Blobs {
    /// Deletes the local copy of a blob, after an intact copy has been read back from the bucket.
    pub(super) async fn move_to(&self, bucket: &Bucket, sha256: &str) -> Result<(), BlobError> {
        if self.guard.is_deleted(sha256) {
            return Err(BlobError::NotFound(sha256.to_owned()));
        }
        if !bucket.is_intact(sha256).await? {
            bucket.put(sha256, self.local.get(sha256).await?).await?;
            if !bucket.is_intact(sha256).await? {
                return Err(BlobError::Unavailable(format!(
                    "{}: blob {sha256} differs from what was uploaded",
                    bucket.url()
                )));
            }
        }
        self.local.remove_moved(sha256).await?;
        self.replicated_hashes().remove(sha256);
        Ok(())
    }
}
