//! Turns a request to deploy or promote a service into the request that the log stores.

use super::convert::{goal_from_http, overrides_from_http};
use crate::datasets::resolution;
use crate::server::is_hidden;
use crate::server::{ApiError, App, Identity};
use coordinator_admission::releases::{DeployRequest, ServiceSpec};
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_core::deployments::{Deployment, name_unavailable};
use coordinator_core::state::State;
use platform_proto::http::{DeploymentRequest, ServiceRequest};
use platform_spec::{ModelName, PoolName, SERVICES_LEVEL, TenantName};

/// A request that is ready for admission.
pub(super) struct ResolvedRelease {
    pub request: DeployRequest,
    pub tenant: TenantName,
    pub warnings: Vec<String>,
}

fn conflict(message: String) -> ApiError {
    Rejection::new(RejectionKind::Conflict, message).into()
}

/// Builds the next release of a service, with fixed versions of its data sets.
pub(super) async fn next_release(
    app: &App,
    identity: &Identity,
    request: DeploymentRequest,
    mut service: ServiceRequest,
) -> Result<ResolvedRelease, ApiError> {
    if !app.supports(SERVICES_LEVEL) {
        return Err(conflict(
            "services are unavailable until all coordinators are upgraded".to_owned(),
        )
        .hint("check their versions with: platform cluster status"));
    }
    if request.version.is_some() {
        return Err(ApiError::invalid(
            "a service's version cannot be chosen: each deploy is the next version",
        ));
    }
    let name = ModelName::new(&request.model)?;
    app.driver.read(|state| {
        if is_hidden(state, identity, name.as_str()) {
            return Err(name_unavailable(&name, &identity.tenant));
        }
        Ok(())
    })?;

    let http = service.run.launch.http.take();
    let mut run = app.authorize_spec(identity, service.run)?;
    run.launch.http = http;
    let tenant = run.tenant.take().unwrap_or_else(|| identity.tenant.clone());
    let warnings = resolution::resolve_inputs(app, identity, &tenant, &mut run.launch.data).await?;
    if !request.dry_run {
        app.require_package(identity, &run).await?;
    }
    // The guardrails read these settings from the request, as they do for models.
    let mut overrides = overrides_from_http(request.overrides)?;
    overrides.gpus = overrides.gpus.or(run.gpus.take());
    overrides.cpu_milli = overrides.cpu_milli.or(run.cpu_milli.take());
    overrides.memory_mib = overrides.memory_mib.or(run.memory_mib.take());
    let pool = request
        .pool
        .as_deref()
        .map(PoolName::new)
        .transpose()?
        .or(run.pool.take());
    let mut tags = std::mem::take(&mut run.tags);
    tags.extend(request.tags);
    let spender = run.spender.take();
    let service = ServiceSpec {
        run,
        routing: service.routing,
        start_timeout_ms: service.start_timeout_ms,
    };
    let framework = service
        .routing
        .llm
        .as_ref()
        .map_or("service", |llm| llm.engine.name());
    let request = DeployRequest {
        version: next_version(app, &name, &service).await?,
        model: name,
        framework: framework.to_owned(),
        files_sha256: String::new(),
        source_sha256: None,
        score: None,
        goal: goal_from_http(request.production),
        pool,
        tags,
        is_stateful: request.stateful,
        bypass_pipeline: request.bypass_pipeline,
        awaits_measure: false,
        overrides,
        reason: request.reason,
        service: Some(Box::new(service)),
        timeout_ms: request.timeout_ms,
        cors_origins: request.cors_origins,
        unhealthy_timeout_ms: request.unhealthy_timeout_ms,
        max_body_bytes: request.max_body_bytes,
        access: request.access,
        spender,
    };
    Ok(ResolvedRelease {
        request,
        tenant,
        warnings,
    })
}

/// Returns the first unused version number. Fails if the service would take the URL of an unrelated model.
async fn next_version(app: &App, name: &ModelName, service: &ServiceSpec) -> Result<u64, ApiError> {
    let registered = app.tracking.model(name.as_str()).await?;
    let (last, was_service_first) = app.driver.read(|state| {
        let first = state
            .deployments()
            .get(name)
            .and_then(|one| one.releases.get(&1));
        (
            state.last_version(name),
            first.is_some_and(|release| release.spec.service().is_some()),
        )
    });
    if registered.is_some()
        && !was_service_first
        && service.versions_of(name.as_str()).next().is_none()
    {
        return Err(conflict(format!("{name} is the name of a registered model")).hint(format!(
            "choose another name, such as {name}-app; to serve that model with your own command, add --data model=model:{name}"
        )));
    }
    let last_registered = registered.and_then(|model| model.versions.last().map(|one| one.version));
    Ok(last.max(last_registered.unwrap_or(0)).saturating_add(1))
}

fn visible<'a>(state: &'a State, identity: &Identity, name: &str) -> Option<&'a Deployment> {
    state
        .deployments()
        .get(name)
        .filter(|one| identity.may_see(&one.tenant))
}

/// If the request names an existing version of a service, repeats that version's request with the new goal.
pub(super) fn promotion(
    state: &State,
    identity: &Identity,
    request: &DeploymentRequest,
) -> Result<Option<ResolvedRelease>, ApiError> {
    let name = &request.model;
    let Some((deployment, version)) = visible(state, identity, name).zip(request.version) else {
        return Ok(None);
    };
    let Some(release) = deployment
        .releases
        .get(&version)
        .filter(|one| one.spec.service().is_some())
    else {
        return Ok(None);
    };
    if release.phase.is_ended() {
        return Err(conflict(format!("service {name} v{version} is {}", release.phase.as_str())).hint(format!(
            "deploy its command again, or restore the previous production version: platform deployments rollback {name}"
        )));
    }
    let mut staged = release.spec.request.clone();
    staged.tags.extend(request.tags.clone());
    // Admission inherits the remaining settings from the staged release, unless they are given.
    let request = DeployRequest {
        goal: goal_from_http(request.production),
        pool: request
            .pool
            .as_deref()
            .map(PoolName::new)
            .transpose()?
            .or(staged.pool),
        is_stateful: staged.is_stateful || request.stateful,
        bypass_pipeline: request.bypass_pipeline,
        overrides: overrides_from_http(request.overrides.clone())?,
        reason: request.reason.clone(),
        timeout_ms: request.timeout_ms,
        cors_origins: request.cors_origins.clone(),
        unhealthy_timeout_ms: request.unhealthy_timeout_ms,
        max_body_bytes: request.max_body_bytes,
        access: request.access.clone(),
        spender: state.spender_of(&identity.user, &identity.token),
        ..staged
    };
    Ok(Some(ResolvedRelease {
        request,
        tenant: deployment.tenant.clone(),
        warnings: Vec::new(),
    }))
}

/// Improves the error for a model that is not registered, if a service has its name.
pub(super) fn explain_unknown_model(
    app: &App,
    identity: &Identity,
    name: &str,
    error: ApiError,
) -> ApiError {
    let is_llm = app.driver.read(|state| {
        let deployment: &Deployment = visible(state, identity, name)?;
        let services = deployment
            .releases
            .values()
            .filter(|release| release.spec.service().is_some());
        services
            .map(|release| release.spec.llm().is_some())
            .next_back()
    });
    let (kind, arguments) = match is_llm {
        Some(true) => (
            "language model's deployment",
            format!("MODEL --name {name}"),
        ),
        Some(false) => ("service", format!("{name} -- COMMAND")),
        None => return error,
    };
    error.hint(format!(
        "{name} is a {kind}; deploy its next version with: platform deploy {arguments}; promote a staged one with: \
         platform deployments promote {name}"
    ))
}
