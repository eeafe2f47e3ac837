//! Lets clients move large blobs to and from the bucket by presigned URLs.
//!
//! Tenants share blobs by content, so no client gets a URL that writes to a blob. Clients write parts to `staging`, and
//! `assembly` verifies and publishes them. The parts are the only durable state, so any leader can continue an upload.

mod assembly;
pub(super) mod staging;

use super::Blobs;
use assembly::{Activity, Assembly, Failure};
use coordinator_tracking::BlobError;
use platform_proto::http::{BlobLocation, MIN_DIRECT_BYTES, UploadState, UploadStatus};
use platform_spec::MAX_BLOB_BYTES;
use platform_transport::HttpClient;
use staging::{Staging, URL_LIFETIME};
use std::collections::HashMap;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{Semaphore, SetOnce};

const URLS_PER_RESPONSE: usize = 64;
/// Uploads that hold parts in memory at the same time, about 64 MiB each.
const CONCURRENT_ASSEMBLIES: usize = 4;
/// How long a request waits for verification. Well below the response timeout of every client.
const LONG_POLL: Duration = Duration::from_secs(5);
/// How long the outcome of an assembly is remembered for its clients.
const OUTCOME_LIFETIME: Duration = Duration::from_secs(10 * 60);
const ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3600);
const SWEEP_INTERVAL: Duration = Duration::from_secs(3600);

/// An assembly in a background task, which outlives the request that started it.
#[derive(Default)]
struct Job {
    activity: Activity,
    outcome: SetOnce<Result<(), Failure>>,
}

/// The coordinator's side of direct transfers.
pub struct DirectTransfers {
    blobs: Blobs,
    /// Keyed by staging folder.
    jobs: Mutex<HashMap<String, Arc<Job>>>,
    memory: Semaphore,
    http: OnceLock<HttpClient>,
}

impl DirectTransfers {
    pub fn new(blobs: Blobs) -> Arc<Self> {
        Arc::new(Self {
            blobs,
            jobs: Mutex::default(),
            memory: Semaphore::new(CONCURRENT_ASSEMBLIES),
            http: OnceLock::new(),
        })
    }

    /// Returns a URL for reading a large blob. Without one, the client reads through the coordinator, which finds a
    /// copy on a disk or reports the error.
    pub async fn locate(&self, sha256: &str) -> Option<BlobLocation> {
        if self.blobs.guard.is_deleted(sha256) {
            return None;
        }
        let bucket = self.blobs.bucket().await.ok()??;
        let object = bucket
            .locate(sha256)
            .await
            .ok()?
            .filter(|object| object.size >= MIN_DIRECT_BYTES)?;
        let url = bucket
            .signer()
            .signed_url(http::Method::GET, &object.location, URL_LIFETIME)
            .await
            .ok()?;
        Some(BlobLocation {
            url: Some(url.into()),
            size_bytes: object.size,
        })
    }

    /// Starts or continues an upload. `Stored` proves that `uploader` sent the content, even if the blob existed before.
    /// `uploader` is a secret that separates its parts from those of others.
    pub async fn advance_upload(
        self: &Arc<Self>,
        uploader: &[u8],
        sha256: &str,
        size_bytes: u64,
    ) -> Result<UploadStatus, BlobError> {
        if size_bytes > MAX_BLOB_BYTES {
            return Err(BlobError::TooLarge {
                limit_bytes: MAX_BLOB_BYTES,
            });
        }
        let Some(bucket) = self
            .blobs
            .writable_bucket()
            .await?
            .filter(|_| size_bytes >= MIN_DIRECT_BYTES)
        else {
            return Ok(UploadStatus::default());
        };
        // Validate the hash before it becomes part of a key.
        bucket.blob_key(sha256)?;
        self.blobs.guard.allow_upload(sha256).await?;
        let staging = Staging::new(bucket, uploader, sha256, size_bytes);
        let received = staging.received().await?;
        let mut status = UploadStatus {
            state: UploadState::Pending,
            received_bytes: received
                .iter()
                .map(|index| staging.part_bytes(*index))
                .sum(),
            ..UploadStatus::default()
        };
        let missing = (0..staging.part_count())
            .filter(|index| !received.contains(index))
            .take(URLS_PER_RESPONSE)
            .collect();
        if let Err(error) = staging.sign(missing, &mut status).await {
            tracing::warn!(%error, "cannot sign URLs; the upload goes through the coordinator");
            return Ok(UploadStatus::default());
        }
        let job = self.job(&staging);
        job.activity.wake.notify_one();
        if status.parts.is_empty() {
            let _ = tokio::time::timeout(LONG_POLL, job.outcome.wait()).await;
        }
        status.verified_bytes = job.activity.verified_bytes.load(Ordering::Relaxed);
        let Some(outcome) = job.outcome.get() else {
            return Ok(status);
        };
        // The blob may have been deleted since it was published.
        if outcome.is_ok() && self.blobs.exists(sha256).await? {
            return Ok(UploadStatus {
                state: UploadState::Stored,
                ..UploadStatus::default()
            });
        }
        self.forget(&staging, &job);
        match outcome {
            Ok(()) | Err(Failure::Idle) => Ok(status),
            Err(Failure::Mismatch) => Err(BlobError::Mismatch {
                expected: sha256.to_owned(),
                found: "other content".to_owned(),
            }),
            Err(Failure::Unavailable(reason)) => Err(BlobError::Unavailable(reason.clone())),
        }
    }

    /// Deletes abandoned uploads periodically. Several coordinators may do so at the same time.
    pub async fn sweep(self: Arc<Self>) {
        loop {
            let before_us =
                coordinator_driver::now_us().saturating_sub(ABANDONED_AFTER.as_micros() as u64);
            if let Ok(Some(bucket)) = self.blobs.owned_bucket().await
                && let Err(error) = staging::delete_abandoned(&bucket, before_us).await
            {
                tracing::warn!(%error, "failed to delete abandoned uploads");
            }
            tokio::time::sleep(SWEEP_INTERVAL).await;
        }
    }

    fn jobs(&self) -> MutexGuard<'_, HashMap<String, Arc<Job>>> {
        self.jobs.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the job of an upload, starting it if necessary.
    fn job(self: &Arc<Self>, staging: &Staging) -> Arc<Job> {
        let start = || {
            let job = Arc::<Job>::default();
            tokio::spawn(Arc::clone(self).run(staging.clone(), Arc::clone(&job)));
            job
        };
        Arc::clone(
            self.jobs()
                .entry(staging.folder.clone())
                .or_insert_with(start),
        )
    }

    fn forget(&self, staging: &Staging, job: &Arc<Job>) {
        let mut jobs = self.jobs();
        if jobs
            .get(&staging.folder)
            .is_some_and(|current| Arc::ptr_eq(current, job))
        {
            jobs.remove(&staging.folder);
        }
    }

    async fn run(self: Arc<Self>, staging: Staging, job: Arc<Job>) {
        let outcome = self.assemble(&staging, &job.activity).await;
        // Report success before deleting the parts, or the client would send them again. Report a mismatch afterwards,
        // so that the next attempt does not find the wrong parts.
        if outcome.is_ok() {
            let _ = job.outcome.set(Ok(()));
        }
        if matches!(outcome, Ok(()) | Err(Failure::Mismatch))
            && let Err(error) = staging.delete().await
        {
            tracing::warn!(%error, "failed to delete the parts of an upload");
        }
        let _ = job.outcome.set(outcome);
        tokio::time::sleep(OUTCOME_LIFETIME).await;
        self.forget(&staging, &job);
    }

    async fn assemble(&self, staging: &Staging, activity: &Activity) -> Result<(), Failure> {
        let assembly =
            Assembly::start(staging, self.http.get_or_init(HttpClient::external)).await?;
        let outcome = match assembly.verify(activity, &self.memory).await {
            Ok(verified) => assembly.publish(verified).await,
            Err(failure) => Err(failure),
        };
        if outcome.is_err() {
            assembly.abort().await;
        }
        outcome
    }
}
