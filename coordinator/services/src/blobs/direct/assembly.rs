//! Turns uploaded parts into a blob, while the client is still sending later ones.
//!
//! Each part is hashed and added to a multipart upload on the blob's key. Only the coordinator can write to that upload,
//! and it completes it only if the SHA-256 matches. Until then, an existing blob is untouched.

use super::staging::{Staging, URL_LIFETIME};
use bytes::Bytes;
use coordinator_tracking::{BlobError, hex};
use futures::{StreamExt as _, TryStreamExt as _};
use http::{HeaderName, Method, Request};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::signer::SignedUrlOptions;
use object_store::{MultipartId, ObjectStoreExt as _};
use platform_spec::BucketProvider;
use platform_transport::{Backoff, HttpClient};
use sha2::{Digest as _, Sha256};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};

/// Parts of one upload that are in memory at the same time.
const PARALLEL_PARTS: usize = 4;
/// Parts after which an upload lets other uploads use its memory.
const BATCH_PARTS: usize = 32;
/// How long to wait for the next part. A client that returns later starts a new assembly with the same parts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
const POLL: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_COPY_RESPONSE_BYTES: usize = 64 << 10;

/// Why an assembly published nothing.
#[derive(Debug, Clone)]
pub(super) enum Failure {
    /// The parts are not the content that the client announced.
    Mismatch,
    Idle,
    Unavailable(String),
}

impl From<BlobError> for Failure {
    fn from(error: BlobError) -> Self {
        match error {
            BlobError::Unavailable(reason) => Self::Unavailable(reason),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

/// State that an assembly shares with the requests for its upload.
#[derive(Default)]
pub(super) struct Activity {
    pub verified_bytes: AtomicU64,
    /// Notified when more parts may have arrived.
    pub wake: Notify,
}

pub(super) struct Assembly<'a> {
    staging: &'a Staging,
    http: &'a HttpClient,
    key: Path,
    id: MultipartId,
    can_copy: AtomicBool,
}

impl<'a> Assembly<'a> {
    pub async fn start(staging: &'a Staging, http: &'a HttpClient) -> Result<Self, BlobError> {
        let bucket = &staging.bucket;
        let key = bucket.blob_key(&staging.sha256)?;
        let id = bucket
            .multipart()
            .create_multipart(&key)
            .await
            .map_err(|error| bucket.failed(error))?;
        let marker = staging.multipart_marker(&id);
        bucket
            .store()
            .put(&marker, id.clone().into())
            .await
            .map_err(|error| bucket.failed(error))?;
        let can_copy = AtomicBool::new(bucket.provider() == BucketProvider::S3);
        Ok(Self {
            staging,
            http,
            key,
            id,
            can_copy,
        })
    }

    /// Adds all parts as they arrive. Returns their ids only if the content has the announced SHA-256.
    pub async fn verify(
        &self,
        activity: &Activity,
        memory: &Semaphore,
    ) -> Result<Vec<PartId>, Failure> {
        let (mut hasher, mut ids) = (Sha256::new(), Vec::new());
        while ids.len() < self.staging.part_count() {
            let batch = self.wait_for_parts(ids.len(), activity).await?;
            let _permit = memory.acquire().await;
            let mut parts = futures::stream::iter(batch)
                .map(|index| self.add(index))
                .buffered(PARALLEL_PARTS);
            while let Some((id, content)) = parts.try_next().await? {
                let hashing = tokio::task::spawn_blocking(move || hasher.chain_update(content));
                hasher = hashing
                    .await
                    .map_err(|error| Failure::Unavailable(error.to_string()))?;
                ids.push(id);
                activity
                    .verified_bytes
                    .store(self.staging.offset(ids.len()), Ordering::Relaxed);
            }
        }
        match hex(&hasher.finalize()) == self.staging.sha256 {
            true => Ok(ids),
            false => Err(Failure::Mismatch),
        }
    }

    /// Makes the blob visible. An existing copy is replaced, which repairs it if it was damaged.
    pub async fn publish(&self, verified: Vec<PartId>) -> Result<(), Failure> {
        let completed = self
            .staging
            .bucket
            .multipart()
            .complete_multipart(&self.key, &self.id, verified)
            .await;
        completed.map(drop).map_err(|error| self.failed(error))
    }

    /// Frees the multipart upload. If that fails, it is aborted later, when the parts are deleted.
    pub async fn abort(&self) {
        let _ = self
            .staging
            .bucket
            .multipart()
            .abort_multipart(&self.key, &self.id)
            .await;
    }

    fn failed(&self, error: object_store::Error) -> Failure {
        self.staging.bucket.failed(error).into()
    }

    /// Returns consecutive parts that have arrived, starting with `first`.
    async fn wait_for_parts(
        &self,
        first: usize,
        activity: &Activity,
    ) -> Result<Range<usize>, Failure> {
        let (started, mut polls) = (Instant::now(), 0);
        while started.elapsed() < IDLE_TIMEOUT {
            let received = self.staging.received().await?;
            let wanted = (first..self.staging.part_count()).take(BATCH_PARTS);
            let count = wanted.take_while(|index| received.contains(index)).count();
            if count > 0 {
                return Ok(first..first + count);
            }
            let is_woken = tokio::time::timeout(POLL.delay(polls), activity.wake.notified())
                .await
                .is_ok();
            polls = if is_woken { 0 } else { polls + 1 };
        }
        Err(Failure::Idle)
    }

    /// Adds one part to the multipart upload, and returns the bytes that were added.
    async fn add(&self, index: usize) -> Result<(PartId, Bytes), Failure> {
        let bucket = &self.staging.bucket;
        let found = bucket
            .store()
            .get(&self.staging.part_key(index))
            .await
            .map_err(|error| self.failed(error))?;
        if found.meta.size != self.staging.part_bytes(index) {
            return Err(Failure::Mismatch);
        }
        let etag = found.meta.e_tag.clone();
        let content = found.bytes().await.map_err(|error| self.failed(error))?;
        if self.can_copy.load(Ordering::Relaxed)
            && let Some(etag) = etag
            && let Some(id) = self.copy(index, etag).await
        {
            return Ok((id, content));
        }
        if self.can_copy.swap(false, Ordering::Relaxed) {
            tracing::info!(blob = %self.key, "the store did not confirm a copy; the coordinator writes the parts itself");
        }
        let id = bucket
            .multipart()
            .put_part(&self.key, &self.id, index, content.clone().into())
            .await;
        Ok((id.map_err(|error| self.failed(error))?, content))
    }

    /// Copies a part inside the store with S3's `UploadPartCopy`, which `object_store` does not expose. Returns `None`
    /// unless the copy has the `etag` of the bytes that were read.
    async fn copy(&self, index: usize, etag: String) -> Option<PartId> {
        let bucket = &self.staging.bucket;
        let source: String =
            form_urlencoded::byte_serialize(self.staging.part_key(index).as_ref().as_bytes())
                .collect();
        let source = format!(
            "{}/{}",
            bucket.url().bucket,
            source.replace('+', "%20").replace("%2F", "/")
        );
        let options = SignedUrlOptions::new()
            .with_query([
                ("partNumber", (index + 1).to_string()),
                ("uploadId", self.id.clone()),
            ])
            .with_signed_header(
                HeaderName::from_static("x-amz-copy-source"),
                source.parse().ok()?,
            )
            .with_signed_header(
                HeaderName::from_static("x-amz-copy-source-if-match"),
                etag.parse().ok()?,
            );
        let url = bucket
            .signer()
            .signed_url_opts(Method::PUT, &self.key, URL_LIFETIME, &options)
            .await
            .ok()?;
        let mut request = Request::put(url.as_str())
            .header("content-length", 0)
            .body(Default::default())
            .ok()?;
        request.headers_mut().extend(options.signed_headers);
        let (status, body) = self
            .http
            .fetch(request, MAX_COPY_RESPONSE_BYTES, COPY_TIMEOUT)
            .await
            .ok()?;
        // S3 can report an error in the body of a response with status 200.
        let (_, result) = str::from_utf8(&body).ok()?.split_once("<CopyPartResult")?;
        let is_identical = status.is_success() && result.contains(etag.trim_matches('"'));
        is_identical.then_some(PartId { content_id: etag })
    }
}
