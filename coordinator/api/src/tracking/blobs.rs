//! Content-addressed bytes: packed folders, artifacts, weights.
//!
//! Knowing the hash of a blob gives no right to read it. A tenant can read the blobs that it has uploaded, and those to
//! which its visible runs and models refer. A tenant must therefore upload the whole content of every blob to which it
//! refers, even if the store has it: else a reference alone would give access to the blobs of others.

use super::permissions::may_see_unshared_run;
use crate::server::streaming::OctetStream;
use crate::server::{ApiError, App, Call, Identity};
use axum::body::Body;
use axum::extract::Path;
use axum::http::{Method, StatusCode, header};
use bytes::Bytes;
use coordinator_tracking::{BlobError, TrackingError};
use futures::TryStreamExt;
use platform_proto::http::{Artifact, FileList};
use platform_spec::{MAX_BLOB_BYTES, Role, TenantName, is_sha256};
use sha2::{Digest as _, Sha256};
use std::collections::BTreeSet;

/// Largest list of files, and largest requirements file, that the server writes for a run.
const MAX_GENERATED_BYTES: u64 = 16 * 1024 * 1024;

pub(crate) fn check_address(sha256: &str) -> Result<(), ApiError> {
    if is_sha256(sha256) {
        Ok(())
    } else {
        Err(
            ApiError::invalid(format!("{sha256:?} is not a content address"))
                .allowed("a SHA-256 in lower-case hex"),
        )
    }
}

/// The SHA-256 of bytes, as an address.
pub fn address(bytes: &[u8]) -> String {
    let digest = Sha256::digest(bytes);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A list of files, as nodes read it.
pub fn encode_file_list(files: Vec<Artifact>) -> Bytes {
    serde_json::to_vec(&FileList { files })
        .map(Bytes::from)
        .unwrap_or_default()
}

/// GET and HEAD /v1/blobs/{sha256}. The error for a blob that the caller may not read is the same as for one that does
/// not exist.
pub async fn get(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
    method: Method,
) -> Result<OctetStream, ApiError> {
    check_address(&sha256)?;
    let is_readable = if method == Method::HEAD {
        // Clients ask this before an upload. If the database is unavailable, the answer is no and they upload again, so
        // that runs can still be submitted.
        app.may_read_blob(&identity, &sha256).await.unwrap_or(false)
            && app.blobs.exists(&sha256).await?
    } else {
        app.may_read_blob(&identity, &sha256).await? || app.is_visible_package(&identity, &sha256)
    };
    let size_bytes = match is_readable {
        true => app.blobs.size(&sha256).await?,
        false => None,
    };
    if is_readable
        && size_bytes.is_none()
        && let Err(damaged @ BlobError::Damaged { .. }) = app.blobs.get(&sha256).await
    {
        return Err(damaged.into());
    }
    let size_bytes = size_bytes.ok_or_else(|| {
        ApiError::not_found(format!("tenant {} has no blob {sha256}", identity.tenant))
            .allowed("blobs that the tenant uploaded, or that its runs and models refer to")
    })?;
    let headers = [(header::CONTENT_LENGTH, size_bytes.to_string())];
    if method == Method::HEAD {
        return Ok(OctetStream::new(headers));
    }
    let stream = app.blobs.get(&sha256).await?.map_err(std::io::Error::other);
    Ok(OctetStream::new((headers, Body::from_stream(stream))))
}

/// PUT /v1/blobs/{sha256}. Repeating it is harmless.
pub async fn put(
    Call { app, identity }: Call,
    Path(sha256): Path<String>,
    body: Body,
) -> Result<StatusCode, ApiError> {
    identity.require(Role::Member)?;
    check_address(&sha256)?;
    if app.has_uploaded(&identity.tenant, &sha256).await? {
        return Ok(StatusCode::OK);
    }
    let stream = body.into_data_stream().map_err(std::io::Error::other);
    app.blobs.put(&sha256, stream, MAX_BLOB_BYTES).await?;
    app.record_upload(&identity.tenant, &sha256).await?;
    Ok(StatusCode::CREATED)
}

impl App {
    /// Stores what the server has written for a run, and returns its address.
    pub(crate) async fn store_small(&self, bytes: &Bytes) -> Result<String, BlobError> {
        let sha256 = address(bytes);
        if !self.blobs.exists(&sha256).await? {
            let bytes = futures::stream::iter([Ok::<_, std::io::Error>(bytes.clone())]);
            self.blobs.put(&sha256, bytes, MAX_GENERATED_BYTES).await?;
        }
        Ok(sha256)
    }

    /// Records that a tenant has uploaded a blob. The record is a blob itself, with content that only coordinators can
    /// create, so that it is replicated and backed up like the others.
    async fn record_upload(&self, tenant: &TenantName, sha256: &str) -> Result<(), BlobError> {
        let receipt = self.cipher.receipt(tenant, sha256);
        let bytes =
            futures::stream::iter([Ok::<_, std::io::Error>(Bytes::copy_from_slice(&receipt))]);
        let size_bytes = receipt.len() as u64;
        self.blobs.put(&address(&receipt), bytes, size_bytes).await
    }

    /// Whether a tenant has uploaded a blob that still exists.
    async fn has_uploaded(&self, tenant: &TenantName, sha256: &str) -> Result<bool, BlobError> {
        let receipt = address(&self.cipher.receipt(tenant, sha256));
        Ok(self.blobs.exists(&receipt).await? && self.blobs.exists(sha256).await?)
    }

    /// Whether the caller may submit this package: the tenant has uploaded it, or has run it before.
    pub(crate) async fn may_submit(
        &self,
        identity: &Identity,
        sha256: &str,
    ) -> Result<bool, ApiError> {
        if identity.role.includes(Role::PlatformAdmin) {
            return Ok(self.blobs.exists(sha256).await?);
        }
        Ok(self.has_uploaded(&identity.tenant, sha256).await?
            || self.is_visible_package(identity, sha256) && self.blobs.exists(sha256).await?)
    }

    fn is_visible_package(&self, identity: &Identity, sha256: &str) -> bool {
        self.driver.read(|state| {
            let mut runs = state.runs().values();
            runs.any(|run| {
                run.spec.source_sha256.as_deref() == Some(sha256) && identity.may_see(&run.tenant)
            })
        })
    }

    /// Whether the caller may read a blob, if it exists. Does not cover packages, for which all runs have to be
    /// searched.
    async fn may_read_blob(&self, identity: &Identity, sha256: &str) -> Result<bool, ApiError> {
        // Not `has_uploaded`, which copies to a majority: reads must work while other disks are full.
        let receipt = address(&self.cipher.receipt(&identity.tenant, sha256));
        Ok(identity.role.includes(Role::PlatformAdmin)
            || self.blobs.size(&receipt).await?.is_some()
                && self.blobs.size(sha256).await?.is_some()
            || self.has_visible_reference(identity, sha256).await?)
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

    /// Returns the blobs to which the caller may not refer.
    pub(crate) async fn inaccessible_blobs(
        &self,
        identity: &Identity,
        hashes: BTreeSet<String>,
    ) -> Result<BTreeSet<String>, TrackingError> {
        let mut inaccessible = BTreeSet::new();
        for sha256 in hashes {
            let may_read_blob = self.may_read_blob(identity, &sha256).await;
            if !may_read_blob.map_err(|error| TrackingError::Unavailable(error.body.message))? {
                inaccessible.insert(sha256);
            }
        }
        Ok(inaccessible)
    }
}
