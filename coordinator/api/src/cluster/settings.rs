//! Handlers for tenants, quotas and the policy.

use super::convert::quota;
use super::quotas::{delegation, users};
use crate::access::sso;
use crate::costs::owned_tags;
use crate::costs::revisions::Precondition;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::extract::{Path, Query, State};
use coordinator_core::commands::{self, Command, ParentChange};
use coordinator_core::state::State as Replicated;
use coordinator_scheduler::forecast;
use coordinator_services::archive::ArchiveFilter;
use coordinator_services::time_zone;
use platform_proto::http::{
    ExceptionRequest, ExceptionView, PolicyTest, PolicyTested, PolicyView, QuotaList, QuotaRequest,
    QuotaView, RefusedUnderPolicy, TenantChange, TenantList, TenantRequest, TenantView,
};
use platform_spec::{Exception, Policy, Role, TenantName, check_loader};
use schemars::JsonSchema;
use serde::Deserialize;

/// Maximum runs that a policy test checks. The test blocks state changes; this limit keeps that to a few milliseconds.
const MAX_POLICY_TEST_RUNS: usize = 10_000;

fn tenant_view(state: &Replicated, identity: &Identity, name: &TenantName) -> TenantView {
    let tenant = state.tenants().get(name);
    let tags = state.owned_tags(name);
    TenantView {
        name: name.to_string(),
        owns: owned_tags::texts(&tags),
        foreign_tag_uses: owned_tags::foreign_uses(state, identity, name, &tags),
        created_us: tenant.map_or(0, |tenant| tenant.created_us),
        parent: tenant
            .and_then(|tenant| tenant.parent.as_ref())
            .map(ToString::to_string),
        weight: tenant.map_or(1, |tenant| tenant.weight),
        live_runs: state
            .live()
            .iter()
            .filter_map(|id| state.runs().get(id))
            .filter(|run| run.tenant == *name)
            .count() as u64,
        quotas: state
            .pools()
            .keys()
            .flat_map(|pool| quota::quota_views(state, name, pool))
            .collect(),
        // Show the tenant's container security exceptions only to callers with access to the tenant.
        exceptions: tenant
            .filter(|_| identity.may_see(name))
            .into_iter()
            .flat_map(|tenant| &tenant.exceptions)
            .map(|(exception, grant)| ExceptionView {
                exception: exception.as_str().to_owned(),
                reason: grant.reason.clone(),
                by: grant.by.clone(),
                since_us: grant.since_us,
            })
            .collect(),
    }
}

/// GET /v1/tenants. Lists the tenants, the teams that own GPU quota.
pub async fn tenants(Call { app, identity }: Call) -> Json<TenantList> {
    Json(app.driver.read(|state| {
        TenantList {
            tenants: state
                .tenants()
                .keys()
                .map(|name| tenant_view(state, &identity, name))
                .collect(),
        }
    }))
}

/// POST /v1/tenants. Creates a tenant.
pub async fn create_tenant(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<TenantRequest>,
) -> Result<Json<TenantView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let tenant = TenantName::new(&request.name)?;
    let parent = request.parent.as_deref().map(TenantName::new).transpose()?;
    app.propose(
        &identity,
        key.validate()?,
        Command::CreateTenant(commands::CreateTenant {
            tenant: tenant.clone(),
            parent,
            weight: request.weight,
        }),
    )
    .await?;
    let view = |state: &Replicated| tenant_view(state, &identity, &tenant);
    Ok(Json(app.driver.read(view)))
}

/// PUT /v1/tenants/{tenant}. Changes the settings of an existing tenant.
pub async fn set_tenant(
    Call { app, identity }: Call,
    Path(tenant): Path<String>,
    key: IdempotencyKey,
    Json(request): Json<TenantChange>,
) -> Result<Json<TenantView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let tenant = TenantName::new(&tenant)?;
    let parent = match (request.parent.as_deref(), request.top) {
        (Some(_), true) => {
            return Err(ApiError::invalid(
                "a tenant cannot be top-level and also have a parent",
            ));
        }
        (Some(parent), false) => ParentChange::Under(TenantName::new(parent)?),
        (None, true) => ParentChange::Top,
        (None, false) => ParentChange::Keep,
    };
    if request.dry_run {
        return app.driver.read(|state| {
            state.check_tenant_change(&tenant, &parent, request.weight)?;
            let mut view = tenant_view(state, &identity, &tenant);
            let tags = owned_tags::after_change(state, &tenant, &request)?;
            view.owns = owned_tags::texts(&tags);
            view.foreign_tag_uses = owned_tags::foreign_uses(state, &identity, &tenant, &tags);
            view.weight = request.weight.unwrap_or(view.weight);
            if parent != ParentChange::Keep {
                view.parent = request.parent;
            }
            Ok(Json(view))
        });
    }

    owned_tags::change(&app, &identity, &tenant, &parent, &request).await?;
    let command = Command::SetTenant(commands::SetTenant {
        tenant: tenant.clone(),
        parent,
        weight: request.weight,
    });
    app.propose(&identity, key.validate()?, command).await?;
    let view = |state: &Replicated| tenant_view(state, &identity, &tenant);
    Ok(Json(app.driver.read(view)))
}

/// PUT /v1/tenants/{tenant}/exceptions/{exception}. Lifts a container security restriction for the tenant's runs.
pub async fn allow(
    Call { app, identity }: Call,
    Path(path): Path<(String, String)>,
    key: IdempotencyKey,
    Json(request): Json<ExceptionRequest>,
) -> Result<Json<TenantView>, ApiError> {
    set_exception(&app, &identity, path, &key, Some(request.reason)).await
}

/// DELETE /v1/tenants/{tenant}/exceptions/{exception}. Restores a container security restriction for the tenant.
pub async fn disallow(
    Call { app, identity }: Call,
    Path(path): Path<(String, String)>,
    key: IdempotencyKey,
) -> Result<Json<TenantView>, ApiError> {
    set_exception(&app, &identity, path, &key, None).await
}

async fn set_exception(
    app: &App,
    identity: &Identity,
    (tenant, exception): (String, String),
    key: &IdempotencyKey,
    reason: Option<String>,
) -> Result<Json<TenantView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let tenant = TenantName::new(&tenant)?;
    let exception = Exception::parse(&exception).ok_or_else(|| {
        ApiError::invalid(format!("unknown policy exception {exception:?}"))
            .allowed(Exception::ALL.map(Exception::as_str).join(", "))
    })?;
    let command = Command::SetException(commands::SetException {
        tenant: tenant.clone(),
        exception,
        reason,
    });
    app.propose(identity, key.validate()?, command).await?;
    let view = |state: &Replicated| tenant_view(state, identity, &tenant);
    Ok(Json(app.driver.read(view)))
}

/// GET /v1/quotas. Lists the tenants' GPU quotas with their current usage.
pub async fn quotas(Call { app, identity }: Call) -> Json<QuotaList> {
    Json(app.driver.read(|state| {
        let mut quotas = Vec::new();
        for tenant in state.tenants().keys() {
            quotas.extend(
                state
                    .pools()
                    .keys()
                    .flat_map(|pool| quota::quota_views(state, tenant, pool)),
            );
        }

        users::add_users(state, &identity, &mut quotas);
        QuotaList { quotas }
    }))
}

/// PUT /v1/quotas. Sets or removes a tenant's GPU quota.
pub async fn set_quota(
    Call { app, identity }: Call,
    Query(precondition): Query<Precondition>,
    key: IdempotencyKey,
    Json(request): Json<QuotaRequest>,
) -> Result<Json<QuotaView>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let change = quota::change_from_http(&request)?;
    app.driver
        .read(|state| delegation::authorize_quota(state, &identity, &change))?;

    if request.dry_run {
        // The dry run makes many scheduling passes, so run it on a copy of the state to avoid blocking requests.
        let (view, copy) = app.driver.read(|state| {
            state.check_quota_change(&change)?;
            let view = quota::quota_view(state, &change.tenant, change.dimension());
            Ok::<_, ApiError>((view, state.live_copy()))
        })?;
        let now_us = coordinator_driver::now_us().max(copy.time_us());
        let preempts = tokio::task::spawn_blocking(move || {
            forecast::preempted_by(copy, now_us, &Command::SetQuota(change))
        })
        .await
        .map_err(|_| ApiError::unavailable("failed to simulate the quota change"))?;
        let preempts = app.driver.read(|state| {
            preempts
                .into_iter()
                .map(|preemption| quota::preempted_view(state, &identity, preemption))
                .collect()
        });
        return Ok(Json(QuotaView {
            gpu_milli: request.gpu_milli,
            limit_milli: request.limit_milli,
            lend_milli: request.lend_milli,
            preempts,
            ..view
        }));
    }
    let command = Command::SetQuota(change.clone());
    precondition.propose(&app, &identity, &key, command).await?;
    Ok(Json(app.driver.read(|state| {
        quota::quota_view(state, &change.tenant, change.dimension())
    })))
}

/// Optional parts of the policy.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct PolicyQuery {
    /// Whether to include `serving.access`, which older clients reject.
    #[serde(default)]
    access: bool,
}

/// GET /v1/policy. Returns the platform-wide rules, such as required tags, prices and GPU memory caps.
pub async fn policy(State(app): State<App>, Query(query): Query<PolicyQuery>) -> Json<PolicyView> {
    let mut view = app.driver.read(|state| PolicyView {
        sign_on: sso::policy(state),
        ..state.policy().into()
    });
    if !query.access
        && let Some(serving) = &mut view.serving
    {
        serving.access = None;
    }
    Json(view)
}

/// PUT /v1/policy. Replaces the platform-wide rules, such as required tags, prices and GPU memory caps.
pub async fn set_policy(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<PolicyView>,
) -> Result<Json<PolicyView>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let sign_on = app.driver.read(|state| {
        let is_current = request.version == state.policy().version;
        is_current.then(|| sso::policy(state))
    });
    if request.sign_on.is_some() && sign_on.is_some_and(|now| now != request.sign_on) {
        return Err(ApiError::invalid(
            "this request cannot change sign_on (the single sign-on settings)",
        )
        .hint("use PUT /v1/policy/sso, or: platform sso set"));
    }
    let access = request
        .serving
        .as_ref()
        .is_some_and(|serving| serving.access.is_some());
    let new_policy = app
        .driver
        .read(|state| Policy::from_wire(request, state.policy(), time_zone::look_up))?;
    let command = Command::SetPolicy(commands::SetPolicy {
        policy: Box::new(new_policy),
    });
    app.propose(&identity, key.validate()?, command).await?;
    Ok(policy(State(app), Query(PolicyQuery { access })).await)
}

/// POST /v1/policy/test. Reports which past submissions a proposed policy would reject, without applying it.
pub async fn test_policy(
    Call { app, identity }: Call,
    Json(request): Json<PolicyTest>,
) -> Result<Json<PolicyTested>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let since_us = request.since_us;
    let scan = app.archive().scan(ArchiveFilter {
        ended_since_us: Some(since_us),
        ..ArchiveFilter::default()
    });
    // Skip runs that a deployment started. The deployment's releases are checked instead.
    let mut scan =
        scan.matching(|_, run| run.submitted_us >= since_us && run.spec.serving.is_none());
    let recent = scan.take(MAX_POLICY_TEST_RUNS).await?;
    app.driver.read(|state| {
        let policy = Policy::from_wire(request.policy, state.policy(), time_zone::look_up)?;
        state.check_policy(&policy)?;
        let (checked, rejected) =
            state.dry_run_policy(&policy, recent.iter().map(|record| &record.run), |spec| {
                Ok(check_loader(&spec.environment)?)
            });
        let rejected = rejected.into_iter().map(|one| RefusedUnderPolicy {
            what: one.subject,
            user: one.user.to_string(),
            tenant: one.tenant.to_string(),
            message: one.rejection.message,
        });
        Ok(Json(PolicyTested {
            judged: checked as u64,
            refused: rejected.collect(),
        }))
    })
}
