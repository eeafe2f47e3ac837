//! Downloads a blob in order, so that the caller can hash it as it arrives and resume from the length of its file.

use super::bucket::{BucketClient, MAX_BUCKET_FAILURES, PARALLEL_PARTS, split};
use super::coordinator::{BlobServer, RETRY_TIMEOUT, Retries, TransferFailure};
use futures::StreamExt as _;
use std::io;
use tokio_util::task::AbortOnDropHandle;

/// Size of one request to the bucket. Each is held in memory until the earlier ones are written.
const RANGE_BYTES: u64 = 8 << 20;

/// Receives the bytes of a download, each once and in order.
pub type Sink<'a> = &'a mut (dyn FnMut(&[u8]) -> io::Result<()> + Send);

/// Writes a blob to `sink`, starting at `offset`. Without a `bucket`, all bytes come through the coordinator.
///
/// The caller must check the SHA-256. After a mismatch it should download again from offset 0 without a bucket: the
/// coordinator then verifies the blob too, and quarantines a damaged copy.
pub async fn download<S: BlobServer>(
    server: &S,
    bucket: Option<&BucketClient>,
    sha256: &str,
    offset: u64,
    sink: Sink<'_>,
) -> Result<(), TransferFailure<S::Rejection>> {
    let mut download = Download {
        server,
        sha256,
        offset,
        sink,
        bucket_failures: 0,
    };
    let mut retries = Retries::default();
    loop {
        match download.attempt(bucket).await {
            Err(TransferFailure::Unavailable(reason)) => {
                if !retries.wait(download.offset).await {
                    return Err(TransferFailure::Unavailable(reason));
                }
            }
            outcome => return outcome,
        }
    }
}

struct Download<'a, S> {
    server: &'a S,
    sha256: &'a str,
    offset: u64,
    sink: Sink<'a>,
    bucket_failures: u32,
}

impl<S: BlobServer> Download<'_, S> {
    async fn attempt(
        &mut self,
        bucket: Option<&BucketClient>,
    ) -> Result<(), TransferFailure<S::Rejection>> {
        let Some(bucket) = bucket.filter(|bucket| !bucket.is_suspended()) else {
            return self.read_coordinator().await;
        };
        let location = self.server.locate(self.sha256).await?;
        let Some(url) = location.url else {
            return self.read_coordinator().await;
        };
        let before = self.offset;
        let outcome = self.read_bucket(bucket, &url, location.size_bytes).await;
        if let Err(TransferFailure::Unavailable(reason)) = &outcome {
            self.bucket_failures = if self.offset == before {
                self.bucket_failures + 1
            } else {
                0
            };
            if self.bucket_failures >= MAX_BUCKET_FAILURES {
                self.server.warn(&bucket.suspend(&url, reason));
            }
        }
        outcome
    }

    async fn read_bucket(
        &mut self,
        bucket: &BucketClient,
        url: &str,
        size_bytes: u64,
    ) -> Result<(), TransferFailure<S::Rejection>> {
        // Separate tasks keep receiving while the sink hashes and writes.
        let mut parts = futures::stream::iter(split(self.offset..size_bytes, RANGE_BYTES))
            .map(|range| {
                AbortOnDropHandle::new(tokio::spawn(bucket.clone().get(url.to_owned(), range)))
            })
            .buffered(PARALLEL_PARTS);
        while let Some(part) = parts.next().await {
            let part = part.unwrap_or_else(|error| Err(error.to_string()));
            self.write(&part.map_err(TransferFailure::Unavailable)?)?;
        }
        Ok(())
    }

    async fn read_coordinator(&mut self) -> Result<(), TransferFailure<S::Rejection>> {
        let mut stream = self.server.read_from(self.sha256, self.offset).await?;
        let mut duplicate_bytes = self.offset.saturating_sub(stream.offset);
        loop {
            let next = tokio::time::timeout(RETRY_TIMEOUT, stream.chunks.next()).await;
            let Some(chunk) = next.unwrap_or_else(|_| Some(Err("timed out".to_owned()))) else {
                return Ok(());
            };
            let chunk = chunk.map_err(TransferFailure::Unavailable)?;
            let skipped = duplicate_bytes.min(chunk.len() as u64);
            duplicate_bytes -= skipped;
            self.write(&chunk[skipped as usize..])?;
        }
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), TransferFailure<S::Rejection>> {
        (self.sink)(bytes).map_err(TransferFailure::Disk)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}
