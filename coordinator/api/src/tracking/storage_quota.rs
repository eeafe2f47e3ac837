//! Enforces storage quotas. They stop new runs and people's uploads, but never what a run that has started writes.

use crate::server::{ApiError, App, Identity};
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use futures::StreamExt as _;
use platform_spec::{TenantName, format_bytes};
use std::time::Duration;

/// How long a rejected upload is read and discarded. Many clients read the response only after they have sent the body.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

impl App {
    /// Rejects a new run, or `size_bytes` more, if the tenant has no room.
    pub(crate) async fn check_storage_quota(
        &self,
        identity: &Identity,
        tenant: &TenantName,
        size_bytes: u64,
    ) -> Result<(), ApiError> {
        if identity.run().is_some() {
            return Ok(());
        }
        let Err(full) = self.collector.check_quota(tenant, size_bytes).await else {
            return Ok(());
        };
        let (tenant, used, quota) = (
            full.tenant,
            format_bytes(full.used_bytes),
            format_bytes(full.quota_bytes),
        );
        let mut message = format!("tenant {tenant} uses {used} of its storage quota of {quota}");
        if size_bytes > 0 {
            message += &format!(", so a file of {} does not fit", format_bytes(size_bytes));
        }
        Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "refused", message).hint(format!(
            "see `platform storage usage` and delete runs or models with --purge, or ask an administrator to run: \
             platform storage quota {tenant} SIZE"
        )))
    }

    /// Rejects an upload with status 507 and a code of its own. Clients of every release then keep the file, whereas
    /// the SDK drops it after a 4xx, and `platform sync` after the code `refused`.
    pub(crate) async fn check_upload_quota(
        &self,
        identity: &Identity,
        size_bytes: u64,
    ) -> Result<(), ApiError> {
        let checked = self
            .check_storage_quota(identity, &identity.tenant, size_bytes)
            .await;
        checked.map_err(|mut error| {
            error.status = StatusCode::INSUFFICIENT_STORAGE;
            error.body.code = "storage-quota".to_owned();
            error
        })
    }

    /// Returns the body of an upload if the caller's tenant has room for it.
    pub async fn admit_upload(
        &self,
        identity: &Identity,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<Body, ApiError> {
        let length = headers.get(header::CONTENT_LENGTH);
        let size_bytes = length
            .and_then(|length| length.to_str().ok()?.parse().ok())
            .unwrap_or(0);
        let Err(error) = self.check_upload_quota(identity, size_bytes).await else {
            return Ok(body);
        };
        let mut chunks = body.into_data_stream();
        let _ = tokio::time::timeout(DRAIN_TIMEOUT, async move {
            while let Some(Ok(_)) = chunks.next().await {}
        })
        .await;
        Err(error)
    }
}
