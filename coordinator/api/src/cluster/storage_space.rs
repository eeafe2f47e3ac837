//! Garbage collection, storage usage and storage quotas.

use crate::server::{ApiError, Call, IdempotencyKey};
use axum::Json;
use coordinator_core::commands::{ChangeStorage, Command};
use platform_proto::http::{GcPause, GcReport, GcRequest, StorageQuota, StorageUsage};
use platform_spec::Role;
use platform_spec::storage::StorageChange;
use std::time::Duration;

const MAX_PAUSE_MS: u64 = 24 * 3_600_000;
const MAX_PAUSE_NAME_BYTES: usize = 1_024;

/// POST /v1/storage/gc. Deletes the files that nothing refers to.
pub async fn collect(
    Call { app, identity }: Call,
    Json(request): Json<GcRequest>,
) -> Result<Json<GcReport>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    // Use a task, so that the collection finishes even if the client disconnects.
    let task = tokio::spawn(async move { app.collector.collect(&identity.actor(), request).await });
    Ok(Json(task.await.map_err(|error| {
        ApiError::internal(error.to_string())
    })??))
}

/// PUT /v1/storage/gc/pause. Starts, extends or ends a pause.
pub async fn pause(
    Call { app, identity }: Call,
    Json(pause): Json<GcPause>,
) -> Result<Json<GcPause>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    if pause.name.len() > MAX_PAUSE_NAME_BYTES {
        return Err(
            ApiError::invalid(format!("a name of {} bytes is too long", pause.name.len()))
                .allowed(format!("at most {MAX_PAUSE_NAME_BYTES} bytes")),
        );
    }
    if pause.duration_ms > MAX_PAUSE_MS {
        return Err(
            ApiError::invalid(format!("a pause of {} ms is too long", pause.duration_ms))
                .allowed(format!("0 to {MAX_PAUSE_MS}"))
                .hint("repeat the request to extend the pause"),
        );
    }
    app.collector
        .pause(&pause.name, Duration::from_millis(pause.duration_ms));
    Ok(Json(pause))
}

/// GET /v1/storage/usage. Returns the stored bytes by tenant and kind.
pub async fn usage(Call { app, identity }: Call) -> Result<Json<StorageUsage>, ApiError> {
    identity.require(Role::Viewer)?;
    let mut usage = Box::pin(app.collector.usage()).await?;
    usage
        .tenants
        .retain(|one| identity.may_see_named(&one.tenant));
    if !identity.role.includes(Role::PlatformAdmin) {
        (usage.stored, usage.unreferenced) = (None, None);
    }
    Ok(Json(usage))
}

/// PUT /v1/storage/quotas. Sets or removes a tenant's storage quota.
pub async fn set_quota(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(quota): Json<StorageQuota>,
) -> Result<Json<StorageQuota>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let change = StorageChange::SetQuota {
        tenant: quota.tenant.parse()?,
        bytes: quota.quota_bytes,
    };
    app.propose(
        &identity,
        key.validate()?,
        Command::ChangeStorage(ChangeStorage(change)),
    )
    .await?;
    Ok(Json(quota))
}
