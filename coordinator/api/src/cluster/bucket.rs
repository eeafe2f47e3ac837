//! Starts the move of the files to a bucket, and reports its progress.

use super::storage::reachable;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::http::StatusCode;
use coordinator_services::blobs::bucket::AttachError;
use coordinator_tracking::hex;
use platform_proto::http::{BucketRequest, FileCounts, FilesOnDisk};
use platform_spec::{BucketUrl, Role};

const MAX_NAMED_FILES: usize = 100;

/// PUT /v1/storage/files. Attaches a bucket. Each coordinator then moves its files there in the background.
pub async fn attach(
    Call { app, identity }: Call,
    Json(request): Json<BucketRequest>,
) -> Result<Json<FileCounts>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let url = request.url.parse::<BucketUrl>();
    let url = url.map_err(|cause| ApiError::invalid(format!("invalid bucket URL: {cause}")))?;
    let setting = app.blobs.setting();
    let attached = match request.dry_run {
        true => setting
            .check_attach(&url, request.take_over)
            .await
            .map(drop),
        false => {
            setting
                .attach(&url, request.take_over, &identity.actor())
                .await
        }
    };
    let conflict = |message: String| ApiError::new(StatusCode::CONFLICT, "conflict", message);
    attached.map_err(|error| match error {
        AttachError::Propose(error) => error.into(),
        AttachError::Unavailable(cause) => ApiError::unavailable(format!("cannot use the bucket: {cause}")).hint(
            "the bucket must exist, and every coordinator needs its credentials as environment variables: see docs/storage.md",
        ),
        AttachError::OtherBucket { current, .. } => conflict(format!("this installation is already set to store its files in {current}"))
            .hint("see \"Change the bucket\" in docs/storage.md"),
        AttachError::Foreign(_) => conflict(error.to_string()),
    })?;
    app.replication.load_references().await?;
    let mut counts = count(&app).await?;
    if request.dry_run {
        counts.disk_bytes = Some(app.blobs.local_bytes().await?);
    }
    Ok(Json(counts))
}

/// GET /v1/storage/files. Compares the files that should exist with those in the bucket and on the disks.
pub async fn counts(Call { app, identity }: Call) -> Result<Json<FileCounts>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    count(&app).await.map(Json)
}

async fn count(app: &App) -> Result<FileCounts, ApiError> {
    let members = app.replication.members().ok_or_else(|| {
        ApiError::unavailable("some coordinators run a version that cannot list its files")
    })?;
    let reachable = reachable(&app.driver.status().await?);
    let (mut survey, _) = app.replication.survey(&members, &reachable).await;
    let on_disk = |id: u64| FilesOnDisk {
        id,
        files: survey.count_on(id),
    };
    let coordinators = members.into_iter().map(on_disk).collect();
    let in_bucket = app.blobs.subtract_bucket(&mut survey).await?;
    let health = survey.health();
    Ok(FileCounts {
        url: app.blobs.setting().url().map(String::from),
        problem: app.blobs.setting().problem(),
        files: health.total + in_bucket.len(),
        in_bucket: in_bucket.len(),
        bucket_bytes: in_bucket.values().map(|blob| blob.size_bytes).sum(),
        only_on_disks: health.total - health.unavailable,
        disk_bytes: None,
        unavailable: health.unavailable,
        unavailable_files: survey
            .unavailable()
            .take(MAX_NAMED_FILES)
            .map(|file| hex(file))
            .collect(),
        coordinators,
    })
}
