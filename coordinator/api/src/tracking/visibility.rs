//! Shares a run that was tracked outside the platform with its tenant, or makes it private.

use super::permissions::{check_access, platform_run};
use crate::server::{ApiError, Call};
use axum::Json;
use axum::extract::Path;
use platform_proto::http::{VisibilityChanged, VisibilityRequest};

/// PUT /v1/tracking/{run}/visibility. Shares a run tracked outside the platform with its tenant, or makes it private.
pub async fn set(
    call: Call,
    Path(run): Path<String>,
    Json(VisibilityRequest { private }): Json<VisibilityRequest>,
) -> Result<Json<VisibilityChanged>, ApiError> {
    let found = check_access(&call.app, &call.identity, &run).await?;
    if platform_run(&run).is_some() {
        return Err(ApiError::invalid(format!(
            "{run} was submitted to the platform, so it is always visible to its tenant"
        ))
        .allowed(
            "a run that was tracked but not submitted, with an id of the form local-ID or dev-ID",
        ));
    }
    let found = found.ok_or_else(|| {
        ApiError::not_found(format!("tracked run {run:?} does not exist"))
            .hint("see the runs with: platform runs list --tracked")
    })?;
    let resource = call.run_resource(&found.summary);
    call.require_owner(&resource)?;
    if resource.tenant.is_empty() {
        return Err(ApiError::invalid(format!(
            "{run} was stored without a tenant, so only {} can share it",
            resource.user
        )));
    }
    let change = async {
        let changed = call
            .app
            .tracking
            .set_visibility(&run, &resource.tenant, private);
        changed.await.map_err(ApiError::from)
    };
    let action = if private { "run.unshare" } else { "run.share" };
    let runs = call
        .audited(action, &run, &[("owner", &resource.user)], change)
        .await?;
    Ok(Json(VisibilityChanged { runs, private }))
}
