//! The requests that a transfer sends to the coordinator, and how long it retries them.

use crate::Backoff;
use bytes::Bytes;
use futures::stream::BoxStream;
use platform_proto::http::{BlobLocation, UploadStatus};
use std::io;
use std::time::{Duration, Instant};

/// How long to retry without progress: enough for a leader election or a restart of the store.
pub(super) const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Why a transfer, or one of its requests, failed.
#[derive(Debug)]
pub enum TransferFailure<E> {
    /// A retry may succeed.
    Unavailable(String),
    /// The coordinator rejected the request.
    Rejected(E),
    /// The local file cannot be read or written.
    Disk(io::Error),
}

/// The rest of a blob.
pub struct BlobStream {
    /// Position of the first byte. Older coordinators always start at 0.
    pub offset: u64,
    pub chunks: BoxStream<'static, Result<Bytes, String>>,
}

/// A coordinator, reached by HTTP or gRPC. If it is too old for a request, the response is the type's default.
pub trait BlobServer: Sync {
    type Rejection: Send;

    fn advance_upload(
        &self,
        sha256: &str,
        size_bytes: u64,
    ) -> impl Future<Output = Result<UploadStatus, TransferFailure<Self::Rejection>>> + Send;

    fn locate(
        &self,
        sha256: &str,
    ) -> impl Future<Output = Result<BlobLocation, TransferFailure<Self::Rejection>>> + Send;

    fn read_from(
        &self,
        sha256: &str,
        offset: u64,
    ) -> impl Future<Output = Result<BlobStream, TransferFailure<Self::Rejection>>> + Send;

    /// Reports that transfers go through the coordinator although there is a bucket.
    fn warn(&self, message: &str);
}

/// Counts the failures since a transfer last made progress.
#[derive(Default)]
pub(super) struct Retries {
    position: u64,
    count: u32,
    first_failure: Option<Instant>,
}

impl Retries {
    /// Sleeps after a failure at `position`. Returns `false` if it is time to give up.
    pub(super) async fn wait(&mut self, position: u64) -> bool {
        if position > self.position {
            *self = Self {
                position,
                ..Self::default()
            };
        }
        if self
            .first_failure
            .get_or_insert_with(Instant::now)
            .elapsed()
            >= RETRY_TIMEOUT
        {
            return false;
        }
        tokio::time::sleep(BACKOFF.delay(self.count)).await;
        self.count += 1;
        true
    }
}
