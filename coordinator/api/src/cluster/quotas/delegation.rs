//! What a tenant administrator may change. They divide what their tenant has, and never get more for it.

use crate::server::{ApiError, Identity};
use coordinator_admission::quotas::{UsageLimits, nearest_quota};
use coordinator_core::commands::QuotaChange;
use coordinator_core::state::State;
use platform_proto::http::QuotaPreview;
use platform_spec::{Role, TenantName};

const ASK_ABOVE: &str = "ask a platform administrator, or an administrator of a tenant above it";

/// Rejects a change that the caller may not make. `apply` checks that the new quota fits into the one above it.
pub fn authorize_quota(
    state: &State,
    identity: &Identity,
    change: &QuotaChange,
) -> Result<(), ApiError> {
    if identity.role.includes(Role::PlatformAdmin) {
        return Ok(());
    }
    let (own, dimension) = (&identity.tenant, change.dimension());
    let parent = state
        .admission_context(&change.tenant)?
        .tenant
        .parent
        .as_ref();
    let Some(parent) = parent.filter(|parent| identity.may_see(parent)) else {
        return Err(denied(identity, "change the quota", &change.tenant)
            .allowed(format!("the quotas of tenants below {own}")));
    };

    // Otherwise the guarantee would come out of the pool, or out of a quota that other tenants share.
    let source = nearest_quota(state.tenants(), parent, dimension);
    if source.is_some_and(|(owner, _)| identity.may_see(&owner.name)) {
        return Ok(());
    }
    Err(ApiError::forbidden(format!(
        "permission denied: tenant {own} has no quota {dimension} to divide"
    ))
    .hint(format!(
        "ask a platform administrator to run: platform quotas set {own} {} --gpus N",
        dimension.flags()
    )))
}

/// Rejects usage limits that the caller may not set. Any are allowed below their tenant, whose own limits still apply.
pub fn authorize_limits(
    identity: &Identity,
    tenant: &TenantName,
    before: UsageLimits,
    after: UsageLimits,
) -> Result<(), ApiError> {
    if !identity.may_see(tenant) {
        return Err(denied(identity, "change the limits", tenant)
            .allowed(format!("{} and the tenants below it", identity.tenant)));
    }
    if identity.role.includes(Role::PlatformAdmin) || *tenant != identity.tenant {
        return Ok(());
    }

    let is_raised = |before: Option<u64>, after: Option<u64>| {
        after.unwrap_or(u64::MAX) > before.unwrap_or(u64::MAX)
    };
    if is_raised(before.per_user_gpu_milli, after.per_user_gpu_milli)
        || is_raised(before.cpu_milli, after.cpu_milli)
        || is_raised(before.memory_mib, after.memory_mib)
    {
        return Err(denied(identity, "raise or remove a limit", tenant).allowed(
            "new or lower limits for your own tenant, and any limits for the tenants below it",
        ));
    }
    Ok(())
}

fn denied(identity: &Identity, action: &str, tenant: &TenantName) -> ApiError {
    let message = format!(
        "permission denied: an administrator of {} cannot {action} of {tenant}",
        identity.tenant
    );
    ApiError::forbidden(message).hint(ASK_ABOVE)
}

/// Hides the run names and the history of the tenants that the caller may not see.
pub fn redact_preview(identity: &Identity, mut preview: QuotaPreview) -> QuotaPreview {
    let runs = preview
        .effect
        .groups
        .iter_mut()
        .flat_map(|group| &mut group.runs);
    for run in runs.filter(|run| !identity.may_see_named(&run.tenant)) {
        run.name.clear();
        run.detail = None;
    }
    if let Some(replay) = &mut preview.replay {
        replay
            .tenants
            .retain(|waits| identity.may_see_named(&waits.tenant));
    }
    preview
}
