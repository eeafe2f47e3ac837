//! Handlers for content-addressed blobs: packed folders, artifacts and weights.
//!
//! Knowing a blob's hash does not grant access. A tenant can read the blobs that it uploaded, and the blobs of runs and
//! models that it may see. A tenant must therefore upload a blob before referring to it, even if the blob is already
//! stored. Otherwise, referring to a hash would be enough to read another tenant's blob.

use super::permissions::may_see_unshared_run;
use super::ranges::{blob_headers, serve_blob};
use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call, Identity};
use axum::Json;
use axum::body::Body;
use axum::extract::Path;
use axum::http::{HeaderMap, Method, StatusCode};
use bytes::Bytes;
use coordinator_services::archive::ArchiveFilter;
use coordinator_tracking::{BlobError, TrackingError};
use futures::TryStreamExt;
use platform_proto::http::{
    Artifact, BlobLocation, FileList, UploadRequest, UploadState, UploadStatus,
};
use platform_spec::{MAX_BLOB_BYTES, Role, TenantName, is_sha256};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// Maximum size of a server-generated file list or requirements file.
const MAX_GENERATED_BYTES: u64 = 16 * 1024 * 1024;

pub(crate) fn check_address(sha256: &str) -> Result<(), ApiError> {
    if is_sha256(sha256) {
        Ok(())
    } else {
        Err(
            ApiError::invalid(format!("{sha256:?} is not a valid SHA-256 digest"))
                .allowed("a SHA-256 in lower-case hex"),
        )
    }
}

/// Returns the content address of `bytes`: their SHA-256 in hex.
pub fn address(bytes: &[u8]) -> String {
    let digest = Sha256::digest(bytes);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Serializes a file list in the format that agents read.
pub fn encode_file_list(files: Vec<Artifact>) -> Bytes {
    serde_json::to_vec(&FileList { files })
        .map(Bytes::from)
        .unwrap_or_default()
}

/// GET and HEAD /v1/blobs/{sha256}. Returns a blob or its size, or "not found" if the caller may not read the blob.
pub async fn get(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
    method: Method,
    headers: HeaderMap,
) -> Result<OctetStream, ApiError> {
    check_address(&sha256)?;
    let is_readable = if method == Method::HEAD {
        // Clients send HEAD before uploading. If the database or the bucket is down, report the blob as missing, so
        // that the client uploads the blob again and can still submit its run.
        app.may_read_blob(&identity, &sha256).await.unwrap_or(false)
            && false_if_unavailable(app.blobs.exists(&sha256).await)?
    } else {
        app.may_download(&identity, &sha256).await?
    };
    let size_bytes = match is_readable {
        true => app.blobs.size(&sha256).await?,
        false => None,
    };
    if is_readable
        && size_bytes.is_none()
        && let Err(error @ (BlobError::Damaged { .. } | BlobError::Unavailable(_))) =
            app.blobs.get(&sha256).await
    {
        return Err(error.into());
    }
    let size_bytes = size_bytes.ok_or_else(|| not_stored(&identity, &sha256))?;
    if method == Method::HEAD {
        return Ok(OctetStream::new(blob_headers(&sha256, size_bytes)));
    }
    serve_blob(&app, &sha256, size_bytes, &headers)
        .await
        .map(OctetStream::new)
}

fn not_stored(identity: &Identity, sha256: &str) -> ApiError {
    ApiError::not_found(format!(
        "tenant {} has no stored file with SHA-256 {sha256}",
        identity.tenant
    ))
    .allowed("files that the tenant uploaded, or that its runs and models refer to")
}

/// Treats a blob as missing while the bucket is down, because small files can still be uploaded then.
fn false_if_unavailable(exists: Result<bool, BlobError>) -> Result<bool, BlobError> {
    match exists {
        Err(BlobError::Unavailable(_)) => Ok(false),
        exists => exists,
    }
}

/// GET /v1/blobs/{sha256}/location. Returns a presigned URL if the blob is large and in the bucket.
pub async fn locate(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
) -> Result<Json<BlobLocation>, ApiError> {
    check_address(&sha256)?;
    if !app.may_download(&identity, &sha256).await? {
        return Err(not_stored(&identity, &sha256));
    }
    Ok(Json(app.direct.locate(&sha256).await.unwrap_or_default()))
}

/// POST /v1/blobs/{sha256}/upload. Starts or continues an upload to the bucket.
pub async fn upload(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
    Json(request): Json<UploadRequest>,
) -> Result<Json<UploadStatus>, ApiError> {
    identity.require(Role::Member)?;
    check_address(&sha256)?;
    if app.has_uploaded(&identity.tenant, &sha256).await? {
        return Ok(Json(UploadStatus {
            state: UploadState::Stored,
            ..UploadStatus::default()
        }));
    }
    app.check_upload_quota(&identity, request.size_bytes)
        .await?;
    // Each tenant has its own parts, so that none earns a receipt for bytes that another has sent.
    let uploader = app
        .cipher
        .receipt(&identity.tenant, &format!("parts of {sha256}"));
    let status = app
        .direct
        .advance_upload(&uploader, &sha256, request.size_bytes)
        .await?;
    if status.state == UploadState::Stored {
        app.record_upload(&identity.tenant, &sha256).await?;
    }
    Ok(Json(status))
}

/// PUT /v1/blobs/{sha256}. Stores an uploaded blob. Repeating the upload is harmless.
pub async fn put(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
    headers: HeaderMap,
    body: Body,
) -> Result<StatusCode, ApiError> {
    identity.require(Role::Member)?;
    check_address(&sha256)?;
    if false_if_unavailable(app.has_uploaded(&identity.tenant, &sha256).await)? {
        return Ok(StatusCode::OK);
    }
    let body = app.admit_upload(&identity, &headers, body).await?;
    let stream = body.into_data_stream().map_err(std::io::Error::other);
    app.blobs.put(&sha256, stream, MAX_BLOB_BYTES).await?;
    app.record_upload(&identity.tenant, &sha256).await?;
    Ok(StatusCode::CREATED)
}

impl App {
    /// Stores a server-generated file and returns its address.
    pub(crate) async fn store_small(&self, bytes: &Bytes) -> Result<String, BlobError> {
        let sha256 = address(bytes);
        if !false_if_unavailable(self.blobs.exists(&sha256).await)? {
            let bytes = futures::stream::iter([Ok::<_, std::io::Error>(bytes.clone())]);
            self.blobs.put(&sha256, bytes, MAX_GENERATED_BYTES).await?;
        }
        Ok(sha256)
    }

    /// Stores an unforgeable receipt showing that `tenant` uploaded a blob. Receipts are replicated like any other
    /// blob.
    pub(crate) async fn record_upload(
        &self,
        tenant: &TenantName,
        sha256: &str,
    ) -> Result<(), BlobError> {
        let receipt = self.cipher.receipt(tenant, sha256);
        let bytes =
            futures::stream::iter([Ok::<_, std::io::Error>(Bytes::copy_from_slice(&receipt))]);
        let size_bytes = receipt.len() as u64;
        self.blobs.put(&address(&receipt), bytes, size_bytes).await
    }

    /// Whether a tenant has a receipt for a blob. Writes nothing.
    pub(crate) async fn has_receipt(
        &self,
        tenant: &TenantName,
        sha256: &str,
    ) -> Result<bool, BlobError> {
        let receipt = address(&self.cipher.receipt(tenant, sha256));
        Ok(self.blobs.size(&receipt).await?.is_some())
    }

    /// Whether a tenant has uploaded a blob that still exists.
    async fn has_uploaded(&self, tenant: &TenantName, sha256: &str) -> Result<bool, BlobError> {
        let receipt = address(&self.cipher.receipt(tenant, sha256));
        Ok(self.blobs.exists(&receipt).await? && self.blobs.exists(sha256).await?)
    }

    /// Whether the caller may submit this source package, which their tenant must have uploaded or run before.
    pub(crate) async fn may_submit(
        &self,
        identity: &Identity,
        sha256: &str,
    ) -> Result<bool, ApiError> {
        if identity.role.includes(Role::PlatformAdmin) {
            return Ok(self.blobs.exists(sha256).await?);
        }
        Ok(self.has_uploaded(&identity.tenant, sha256).await?
            || self.is_visible_package(identity, sha256).await?
                && self.blobs.exists(sha256).await?)
    }

    async fn is_visible_package(
        &self,
        identity: &Identity,
        sha256: &str,
    ) -> Result<bool, TrackingError> {
        let mut runs = self.archive().scan(ArchiveFilter {
            source_sha256: Some(sha256.to_owned()),
            tenants: identity.visible_tenants(),
            ..ArchiveFilter::default()
        });
        Ok(runs.try_next().await?.is_some())
    }

    /// Like [`Self::may_read_blob`], but includes source packages and the uploads of the tenants that the caller administers.
    async fn may_download(&self, identity: &Identity, sha256: &str) -> Result<bool, ApiError> {
        if self.may_read_blob(identity, sha256).await?
            || self.is_visible_package(identity, sha256).await?
        {
            return Ok(true);
        }
        for tenant in &identity.descendants {
            if self.has_receipt(tenant, sha256).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether the caller may read a blob. Does not consider the source packages of runs, which would take a full scan.
    async fn may_read_blob(&self, identity: &Identity, sha256: &str) -> Result<bool, ApiError> {
        if identity.role.includes(Role::PlatformAdmin) {
            return Ok(true);
        }
        // Avoid `has_uploaded`: it writes to other coordinators, and reads must work even when their disks are full.
        let has_receipt = match self.has_receipt(&identity.tenant, sha256).await {
            Ok(true) => self.blobs.size(sha256).await.map(|size| size.is_some()),
            other => other,
        };
        // A reference is enough even if the receipt cannot be looked up.
        Ok(matches!(has_receipt, Ok(true))
            || self.has_visible_reference(identity, sha256).await?
            || has_receipt?)
    }

    async fn has_visible_reference(
        &self,
        identity: &Identity,
        sha256: &str,
    ) -> Result<bool, TrackingError> {
        let referrers = self.tracking.referrers(sha256).await?;
        Ok(self.driver.read(|state| {
            referrers.iter().any(|referrer| {
                let owner = referrer.model_owner.as_deref().unwrap_or_default();
                identity.may_see_named(owner)
                    || referrer.is_shared && identity.may_see_named(&referrer.tenant)
                    || owner.is_empty()
                        && may_see_unshared_run(
                            state,
                            identity,
                            &referrer.run,
                            &referrer.user,
                            &referrer.tenant,
                        )
            })
        }))
    }

    /// Returns the blobs among `hashes` that the caller may not reference.
    pub(crate) async fn inaccessible_blobs(
        &self,
        identity: &Identity,
        hashes: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, TrackingError> {
        let mut inaccessible = BTreeSet::new();
        for sha256 in hashes {
            if !self.blobs.guard().protect(&sha256) {
                inaccessible.insert(sha256);
                continue;
            }
            let may_read_blob = self.may_read_blob(identity, &sha256).await;
            if !may_read_blob.map_err(|error| TrackingError::Unavailable(error.body.message))? {
                inaccessible.insert(sha256);
            }
        }
        Ok(inaccessible)
    }
}
