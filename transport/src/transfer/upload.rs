//! Uploads the parts that the bucket lacks. The client stores no state, so a new process resumes in the same way.

use super::bucket::{BucketClient, MAX_BUCKET_FAILURES, PARALLEL_PARTS};
use super::coordinator::{BlobServer, Retries, TransferFailure};
use futures::{StreamExt as _, TryStreamExt as _};
use platform_proto::http::{MIN_DIRECT_BYTES, UploadState, UploadStatus};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Called with the number of bytes sent so far.
pub type Progress<'a> = &'a (dyn Fn(u64) + Send + Sync);

/// Uploads `file` to the bucket and waits until the coordinator has verified it. Returns `false` if the caller must send
/// it through the coordinator instead. Does not move the file's cursor.
pub async fn upload_direct<S: BlobServer>(
    server: &S,
    bucket: &BucketClient,
    sha256: &str,
    file: &Arc<File>,
    progress: Progress<'_>,
) -> Result<bool, TransferFailure<S::Rejection>> {
    let size_bytes = file.metadata().map_err(TransferFailure::Disk)?.len();
    if size_bytes < MIN_DIRECT_BYTES || bucket.is_suspended() {
        return Ok(false);
    }
    let (mut retries, mut position) = (Retries::default(), 0);
    let (mut received_bytes, mut failures, mut last_error) = (None, 0, None);
    loop {
        let status = match server.advance_upload(sha256, size_bytes).await {
            Ok(status) => status,
            Err(TransferFailure::Unavailable(reason)) => {
                if !retries.wait(position).await {
                    server.warn(&format!(
                        "the upload to the bucket failed ({reason}); trying through the coordinator"
                    ));
                    return Ok(false);
                }
                // The store may be down for everybody, so the last attempt says nothing about this client's network.
                received_bytes = None;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        match status.state {
            UploadState::Unsupported => return Ok(false),
            UploadState::Stored => {
                progress(size_bytes);
                return Ok(true);
            }
            UploadState::Pending => progress(status.received_bytes),
        }
        position = status.received_bytes + status.verified_bytes;
        // Without missing parts, the coordinator is verifying. It delays its responses, so no pause is needed here.
        let Some(first) = status.parts.first() else {
            continue;
        };
        let is_stuck = received_bytes.replace(status.received_bytes) == Some(status.received_bytes);
        failures = if is_stuck { failures + 1 } else { 0 };
        if failures == MAX_BUCKET_FAILURES {
            let reason = last_error.unwrap_or_else(|| "the parts did not arrive".to_owned());
            server.warn(&bucket.suspend(&first.url, &reason));
            return Ok(false);
        }
        last_error = send_parts(bucket, &status, file, progress).await.err();
        if last_error.is_some() {
            // A file that was truncated meanwhile is no fault of the bucket.
            if file.metadata().map_err(TransferFailure::Disk)?.len() < size_bytes {
                return Ok(false);
            }
            retries.wait(position).await;
        }
    }
}

async fn send_parts(
    bucket: &BucketClient,
    status: &UploadStatus,
    file: &Arc<File>,
    progress: Progress<'_>,
) -> Result<(), String> {
    let total = AtomicU64::new(status.received_bytes);
    let sent =
        |size_bytes: u64| progress(total.fetch_add(size_bytes, Ordering::Relaxed) + size_bytes);
    let requests: Vec<_> = status
        .parts
        .iter()
        .map(|part| bucket.put(part, &status.headers, Arc::clone(file), &sent))
        .collect();
    futures::stream::iter(requests)
        .buffer_unordered(PARALLEL_PARTS)
        .try_collect()
        .await
}
