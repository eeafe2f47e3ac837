//! Reads every local blob in turn, so that a damaged copy is replaced while another coordinator still has an intact one.

use super::{Blobs, FetchOutcome};
use coordinator_tracking::{BlobError, hex};
use futures::TryStreamExt as _;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const MAX_BYTES_PER_SECOND: f64 = 32.0 * 1024.0 * 1024.0;
/// After checking all blobs, pause this many times as long as the check took, but at most a week.
const PAUSE_FACTOR: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(10);
const MAX_PAUSE: Duration = Duration::from_secs(7 * 24 * 3600);

pub(super) async fn run(blobs: &Blobs) {
    let mut pause = MIN_PAUSE;
    loop {
        sleep(pause).await;
        let started = Instant::now();
        match pass(blobs).await {
            Ok(()) => metrics::counter!("coordinator_scrub_passes_total").increment(1),
            Err(error) => tracing::warn!(%error, "failed to check the integrity of the file store"),
        }
        pause = (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE);
    }
}

async fn pass(blobs: &Blobs) -> Result<(), BlobError> {
    let mut files = Vec::from_iter(blobs.local.inventory().await?.stored);
    // Start at an arbitrary file, or a coordinator that restarts often would never reach the last ones.
    let start = coordinator_driver::now_us() as usize % files.len().max(1);
    files.rotate_left(start);
    for file in files {
        let sha256 = hex(&file);
        if let Err(error) = read(blobs, &sha256).await
            && !matches!(error, BlobError::NotFound(_))
        {
            metrics::counter!("coordinator_scrub_errors_total").increment(1);
            let repaired = matches!(blobs.fetch(&sha256).await, Ok(FetchOutcome::Stored));
            tracing::error!(sha256, repaired, %error, "integrity check found an unreadable file");
        }
    }
    Ok(())
}

/// Reads a blob at a limited rate. The store verifies the hash and quarantines a damaged copy.
async fn read(blobs: &Blobs, sha256: &str) -> Result<(), BlobError> {
    let mut content = blobs.local.get(sha256).await?;
    while let Some(chunk) = content.try_next().await? {
        sleep(Duration::from_secs_f64(
            chunk.len() as f64 / MAX_BYTES_PER_SECOND,
        ))
        .await;
    }
    Ok(())
}
