//! Deployment handlers. A release's files, packages, metric and inherited cost tags come from the server's records of
//! the model, not from the client.

use super::convert::{
    approval_view, deployment_view, dropped, goal_from_http, overrides_from_http, planned_view,
};
use super::progress::ADVICE_DELAY;
use super::services::{self, ResolvedRelease};
use super::{access, rollback};
use crate::datasets::resolution;
use crate::server::is_hidden;
use crate::server::streaming::JsonLines;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity, Ownership};
use crate::tracking::blobs::{address, encode_file_list};
use crate::tracking::permissions;
use axum::Json;
use axum::extract::{Path, Query};
use bytes::Bytes;
use coordinator_admission::releases::scores::{flaw, select_score};
use coordinator_admission::releases::{
    DeployRequest, Goal, MODEL_FOLDER, REQUIREMENTS_FILE, default_threshold,
};
use coordinator_core::commands::{self, Command};
use coordinator_core::deployments::{Deployment, unknown_deployment};
use coordinator_core::runs::Run;
use coordinator_core::state::State as Replicated;
use coordinator_tracking::{RegisteredModel, TrackedRun};
use platform_proto::http::{
    ApprovalList, Artifact, ConsentRequest, DeploymentChange, DeploymentList, DeploymentRequest,
    DeploymentView, ReportWithGaps, TrafficHistory, TrafficMinute,
};
use platform_spec::tracking::ModelVersion;
use platform_spec::{
    DeploymentAccess, INTEGRITY_LEVEL, MEASURED_MEMORY_LEVEL, ModelName, PIPELINE_TAG,
    PRODUCTION_LEVEL, PoolName, Role, STEP_TAG, TenantName,
};
use schemars::JsonSchema;
use serde::Deserialize;
use std::collections::BTreeMap;

/// Packages that the model server needs. They match the `server` extra of the Python SDK.
const SERVING_REQUIREMENTS: [&str; 4] = [
    "numpy>=1.21",
    "prometheus-client>=0.16,<1",
    "starlette>=0.27,<2",
    "uvicorn>=0.22,<1",
];
const HOUR_US: u64 = 3_600 * 1_000_000;
/// Maximum rows in a traffic report: one day of per-minute rows for one version.
const MAX_TRAFFIC_ROWS: u32 = 1_440;
/// Actions accepted by [`change`].
pub const CHANGES: [&str; 8] = [
    "scale", "shadow", "pause", "resume", "rollback", "stop", "restart", "access",
];
const MAX_BUFFERED_LINES: usize = 16;

pub fn visible_deployment<'a>(
    state: &'a Replicated,
    identity: &Identity,
    name: &str,
) -> Result<&'a Deployment, ApiError> {
    ModelName::new(name)
        .ok()
        .and_then(|name| state.deployments().get(&name))
        .filter(|deployment| identity.may_see(&deployment.tenant))
        .ok_or_else(|| unknown_deployment(name).into())
}

/// Requires the caller to own all of these releases, or to administer the deployment's tenant.
pub(super) fn require_release_owner(
    state: &Replicated,
    identity: &Identity,
    deployment: &Deployment,
    versions: impl IntoIterator<Item = u64>,
) -> Result<(), ApiError> {
    let releases = &deployment.releases;
    versions.into_iter().try_for_each(|version| {
        let Some(release) = releases.get(&version) else {
            return Ok(());
        };
        let home = release.requester_tenant(&deployment.tenant);
        let suffix = match deployment.production {
            Some(production) if production == version => " in production",
            _ => "",
        };
        let owned = Ownership {
            name: format!("{} v{version}{suffix}", deployment.model),
            user: &release.by,
            users_tenant: home.as_ref().unwrap_or(&deployment.tenant),
            tenant: &deployment.tenant,
        };
        // A schedule that has changed owner may still replace the releases that it deployed under its previous owner.
        match identity.run() {
            Some(run) if state.is_former_schedule_owner(run, owned.user, owned.users_tenant) => {
                Ok(())
            }
            _ => identity.require_owner(state, &owned),
        }
    })
}

/// Returns the versions affected by promoting `version`: itself if staged, and every version aimed at production.
fn replaced_versions(deployment: &Deployment, version: u64) -> Vec<u64> {
    let releases = deployment.releases.iter();
    let changed = releases.filter(|(one, release)| {
        !release.phase.is_ended() && (release.goal == Goal::Production || **one == version)
    });
    changed.map(|(version, _)| *version).collect()
}

fn view(app: &App, identity: &Identity, name: &str) -> Result<DeploymentView, ApiError> {
    let gateway = app.traffic.url();
    app.driver.read(|state| {
        let deployment = visible_deployment(state, identity, name)?;
        Ok(deployment_view(
            state,
            identity,
            deployment,
            gateway.as_deref(),
        ))
    })
}

/// GET /v1/deployments. Lists the deployments that the caller may see.
pub async fn list(Call { app, identity }: Call) -> Json<DeploymentList> {
    let gateway = app.traffic.url();
    Json(app.driver.read(|state| {
        let deployments = state
            .deployments()
            .values()
            .filter(|deployment| identity.may_see(&deployment.tenant));
        DeploymentList {
            deployments: deployments
                .map(|deployment| deployment_view(state, &identity, deployment, gateway.as_deref()))
                .collect(),
        }
    }))
}

/// GET /v1/deployments/{model}. Shows a model's deployment.
pub async fn show(
    Call { app, identity }: Call,
    Path(model): Path<String>,
) -> Result<Json<DeploymentView>, ApiError> {
    view(&app, &identity, &model).map(Json)
}

/// Period of the report.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TrafficQuery {
    /// Start of the period. Defaults to an hour before its end.
    since_us: Option<u64>,
    /// End of the period. Defaults to now.
    until_us: Option<u64>,
}

/// GET /v1/deployments/{model}/traffic. Reports how many requests a model has served, minute by minute.
pub async fn traffic(
    Call { app, identity }: Call,
    Path(model): Path<String>,
    Query(query): Query<TrafficQuery>,
) -> Result<Json<ReportWithGaps<TrafficHistory>>, ApiError> {
    let model = app.driver.read(|state| {
        let deployment = visible_deployment(state, &identity, &model)?;
        Ok::<_, ApiError>(deployment.model.clone())
    })?;
    let until_us = query.until_us.unwrap_or_else(coordinator_driver::now_us);
    let since_us = query.since_us.unwrap_or(until_us.saturating_sub(HOUR_US));
    let rows = app
        .tracking
        .traffic(&model, since_us, until_us, MAX_TRAFFIC_ROWS)
        .await?;
    let minutes = rows.into_iter().map(|row| TrafficMinute {
        version: row.version,
        from_us: row.from_us,
        until_us: row.until_us,
        requests: row.requests,
        errors: row.errors,
        p50_ms: row.p50_us as f64 / 1000.0,
        p99_ms: row.p99_us as f64 / 1000.0,
    });
    let minutes = minutes.collect();
    app.with_gaps(since_us, TrafficHistory { minutes }).await
}

/// GET /v1/deployments/{model}/watch. Streams a deployment's state, as one line of JSON after each change.
pub async fn watch(
    Call { app, identity }: Call,
    Path(model): Path<String>,
) -> Result<JsonLines<DeploymentView>, ApiError> {
    view(&app, &identity, &model)?;
    Ok(JsonLines::new(
        MAX_BUFFERED_LINES,
        move |lines| async move {
            let mut applied = app.driver.watch();
            let mut last = None;
            loop {
                applied.borrow_and_update();
                let now = view(&app, &identity, &model)?;
                if last.as_ref() != Some(&now) {
                    if !lines.send_json(&now).await? {
                        return Ok(());
                    }
                    last = Some(now);
                }
                tokio::select! {
                    changed = applied.changed() => {
                        changed.map_err(|_| ApiError::unavailable("the coordinator is stopping"))?;
                    }
                    // A release that keeps waiting gets advice without a new log entry.
                    () = tokio::time::sleep(ADVICE_DELAY) => {}
                    () = lines.closed() => return Ok(()),
                }
            }
        },
    ))
}

/// POST /v1/deployments. Deploys a version of a registered model, or a service.
pub async fn deploy(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(mut request): Json<DeploymentRequest>,
) -> Result<Json<DeploymentView>, ApiError> {
    identity.require(Role::Member)?;
    let dry_run = request.dry_run;
    let model = ModelName::new(&request.model)?;
    if !dry_run && resolution::earlier_result(&app, &identity, &key).is_some() {
        return view(&app, &identity, model.as_str()).map(Json);
    }
    let service = match request.service.take() {
        Some(service) => Some(
            Box::pin(services::next_release(
                &app,
                &identity,
                request.clone(),
                *service,
            ))
            .await?,
        ),
        None => app
            .driver
            .read(|state| services::promotion(state, &identity, &request))?,
    };
    let (resolved, files) = match service {
        Some(resolved) => (resolved, None),
        None => {
            let (mut resolved, files) = Box::pin(model_release(&app, &identity, request)).await?;
            resolved.request.spender = app.spender(&identity);
            (resolved, Some(files))
        }
    };

    app.driver
        .read(|state| authorize_release(state, &identity, &resolved))?;
    if dry_run {
        let current = view(&app, &identity, model.as_str()).unwrap_or_default();
        return app
            .driver
            .read(|state| plan(state, &identity, resolved, current))
            .map(Json);
    }

    let version = resolved.request.version;
    if let Some(files) = files {
        files.store(&app).await?;
    }
    let command = Command::Deploy(commands::Deploy {
        request: Box::new(resolved.request),
        tenant: resolved.tenant,
        user: identity.user.clone(),
        role: identity.role,
        token: app
            .supports(PRODUCTION_LEVEL)
            .then(|| identity.token.clone()),
    });
    app.propose(&identity, key.validate()?, command).await?;
    tracing::info!(%model, version, user = %identity.user, "deployed");
    view(&app, &identity, model.as_str()).map(Json)
}

/// Requires the caller to own the versions that a release replaces, or whose access it overrides.
fn authorize_release(
    state: &Replicated,
    identity: &Identity,
    resolved: &ResolvedRelease,
) -> Result<(), ApiError> {
    let request = &resolved.request;
    let known = state.deployments().get(&request.model);
    let Some(known) = known.filter(|known| known.tenant == resolved.tenant) else {
        return Ok(());
    };

    let mut versions = Vec::new();
    if request.goal == Goal::Production {
        versions.extend(replaced_versions(known, request.version));
    }
    let affects_others = known.is_restricted() || known.adopts_access_of(request.goal);
    if affects_others && access::describe_change(known, request).is_some() {
        versions.extend(access::governing_versions(known));
    }
    require_release_owner(state, identity, known, versions)
}

/// Builds the response to a dry run. `current` is the deployment as it is now.
fn plan(
    state: &Replicated,
    identity: &Identity,
    resolved: ResolvedRelease,
    current: DeploymentView,
) -> Result<DeploymentView, ApiError> {
    let ResolvedRelease {
        request,
        tenant,
        warnings,
    } = resolved;
    let admitted = state.admit_release(&request, &tenant, identity.role)?;
    let mut release = planned_view(&admitted.spec, identity.user.as_str());
    if let Some(service) = &mut release.service {
        let replica = state.admit(&tenant, Some(identity.role), admitted.spec.replica())?;
        service.run = (&replica.spec).into();
    }

    let mut notes = [warnings, admitted.warnings].concat();
    if let Some(known) = state.deployments().get(&request.model) {
        release.dropped = dropped(known, &admitted.spec);
        if let Some(production) = known.production.filter(|_| !release.dropped.is_empty()) {
            notes.push(format!(
                "drops settings that v{production} has in production: {}",
                release.dropped.join(", ")
            ));
        }
        notes.extend(access::describe_change(known, &admitted.spec.request));
    }
    let needs = admitted.needs_approval.iter();
    notes.extend(needs.map(|reason| format!("requires approval: {reason}")));
    release.detail = (!notes.is_empty()).then(|| notes.join("; "));

    Ok(DeploymentView {
        model: request.model.to_string(),
        tenant: tenant.to_string(),
        releases: vec![release],
        rollback: None,
        ..current
    })
}

async fn model_release(
    app: &App,
    identity: &Identity,
    request: DeploymentRequest,
) -> Result<(ResolvedRelease, ReplicaFiles), ApiError> {
    if app
        .driver
        .read(|state| is_hidden(state, identity, &request.model))
    {
        return Err(unregistered(&request.model));
    }

    let (registered, version) = find_model_version(app, &request.model, request.version)
        .await
        .map_err(|error| services::explain_unknown_model(app, identity, &request.model, error))?;
    let training_run = app.tracking.run(&version.run).await?;
    let tenant = owning_tenant(app, identity, &registered, training_run.as_ref())?;
    if version.needs_engine() {
        let name = &version.name;
        return Err(ApiError::invalid(format!(
            "the model server cannot load {name}, which is a {} model",
            version.framework
        ))
        .hint(format!(
            "serve it with an LLM engine: platform deploy {name}"
        )));
    }
    let files = ReplicaFiles::new(&version);
    let request =
        build_deploy_request(app, request, &version, training_run.as_ref(), &files).await?;
    Ok((
        ResolvedRelease {
            request,
            tenant,
            warnings: Vec::new(),
        },
        files,
    ))
}

fn unregistered(name: &str) -> ApiError {
    ApiError::not_found(format!("model {name:?} is not registered")).hint(
        "register it in your training script: run.register_model(model, NAME); list models with: \
             platform models list",
    )
}

/// Looks up a registered model and one of its versions, by default the latest.
pub async fn find_model_version(
    app: &App,
    name: &str,
    version: Option<u64>,
) -> Result<(RegisteredModel, ModelVersion), ApiError> {
    let Some(registered) = app.tracking.model(name).await? else {
        return Err(app.with_gap_hint(unregistered(name)).await);
    };
    let found = match version {
        None => registered.versions.last(),
        Some(version) => registered
            .versions
            .iter()
            .find(|one| one.version == version),
    };
    let Some(version) = found.cloned() else {
        let newest = registered.versions.last().map_or(0, |one| one.version);
        return Err(
            ApiError::not_found(format!("{name} has no version {}", version.unwrap_or(0)))
                .allowed(format!("1 to {newest}"))
                .hint(format!(
                    "list its versions with: platform models show {name}"
                )),
        );
    };
    Ok((registered, version))
}

/// Returns the tenant that registered a model. Fails if the caller may not see that tenant's resources.
pub fn owning_tenant(
    app: &App,
    identity: &Identity,
    registered: &RegisteredModel,
    training_run: Option<&TrackedRun>,
) -> Result<TenantName, ApiError> {
    let tenant = if registered.tenant.is_empty() {
        let sees = |run: &TrackedRun| {
            let see = |state: &Replicated| permissions::may_see_run(state, identity, &run.summary);
            app.driver.read(see)
        };
        if training_run.is_some_and(sees) {
            return Ok(identity.tenant.clone());
        }
        "another tenant".to_owned()
    } else {
        let tenant = TenantName::new(&registered.tenant)?;
        if identity.may_see(&tenant) {
            return Ok(tenant);
        }
        if app
            .driver
            .read(|state| is_hidden(state, identity, &registered.name))
        {
            return Err(unregistered(&registered.name));
        }
        format!("tenant {tenant}")
    };
    Err(
        ApiError::forbidden(format!("{} belongs to {tenant}", registered.name))
            .allowed("models of your own tenant")
            .hint("register your model under a different name"),
    )
}

/// Combines a client's request with the model's registry and tracking data.
async fn build_deploy_request(
    app: &App,
    request: DeploymentRequest,
    version: &ModelVersion,
    training_run: Option<&TrackedRun>,
    files: &ReplicaFiles,
) -> Result<DeployRequest, ApiError> {
    let overrides = overrides_from_http(request.overrides)?;
    let model = ModelName::new(&request.model)?;
    let id = permissions::platform_run(&version.run);
    let inherited = app.archive().read_runs(id.as_slice(), |runs| {
        let state = runs.state;
        // A promotion inherits the staged release's overrides, which may select another metric for the quality check.
        let deployment = state.deployments().get(&model);
        let staged = deployment
            .and_then(|deployment| deployment.releases.get(&version.version))
            .filter(|release| !release.phase.is_ended() && overrides == Default::default());
        let effective = staged.map_or(&overrides, |release| &release.spec.request.overrides);
        let threshold = effective.threshold.clone();
        let threshold = threshold.unwrap_or_else(|| default_threshold(&state.policy().serving));
        let run = id.and_then(|id| runs.get(id));
        let charged = |run: &Run| (run.spec.source_sha256.clone(), run.spec.tags.clone());
        let mut known = run.map(charged).unwrap_or_default();
        if id.is_some_and(|id| runs.state_of(id).pipelines().steps.contains_key(&id)) {
            // Drop these tags, so that serving is not charged to the pipeline or step that trained the model.
            known
                .1
                .retain(|key, _| key != PIPELINE_TAG && key != STEP_TAG);
        }
        // Trained outside the platform: copy only the required cost tags from the tracked run.
        let required = state.policy().required_tags.keys();
        let tracked_tags = training_run.map(|run| &run.summary.tags);
        let mut tags: BTreeMap<String, String> = required
            .filter_map(|key| Some((key.clone(), tracked_tags?.get(key)?.clone())))
            .collect();
        tags.extend(known.1);
        (known.0, tags, threshold)
    });
    let (source_sha256, mut tags, threshold) = inherited.await?;
    let score = training_run.and_then(|training_run| {
        let metrics = training_run.metrics.iter();
        let metrics = metrics.map(|(name, latest)| (name.as_str(), latest.point.value));
        let mut score = select_score(&threshold, metrics.clone())?;
        score.flaw = flaw(metrics).filter(|_| app.supports(INTEGRITY_LEVEL));
        Some(score)
    });
    tags.extend(request.tags);
    Ok(DeployRequest {
        model,
        version: version.version,
        framework: version.framework.clone(),
        files_sha256: files.list_sha256.clone(),
        source_sha256,
        score,
        goal: goal_from_http(request.production),
        pool: request.pool.as_deref().map(PoolName::new).transpose()?,
        tags,
        is_stateful: request.stateful,
        bypass_pipeline: request.bypass_pipeline,
        awaits_measure: !request.bypass_pipeline
            && overrides.memory_mib.is_none()
            && app.supports(MEASURED_MEMORY_LEVEL),
        overrides,
        reason: request.reason,
        service: None,
        timeout_ms: request.timeout_ms,
        cors_origins: request.cors_origins,
        unhealthy_timeout_ms: request.unhealthy_timeout_ms,
        max_body_bytes: request.max_body_bytes,
        access: request.access,
        spender: None,
    })
}

/// Files of a replica: the model, and the requirements of its environment.
struct ReplicaFiles {
    requirements: Bytes,
    list: Bytes,
    list_sha256: String,
}

impl ReplicaFiles {
    fn new(version: &ModelVersion) -> Self {
        let requirements = Bytes::from(requirements(&version.manifest));
        let mut files: Vec<Artifact> = version
            .files
            .iter()
            .map(|file| Artifact {
                path: format!("{MODEL_FOLDER}/{}", file.path),
                sha256: file.sha256.clone(),
                size_bytes: file.size_bytes,
            })
            .collect();
        files.push(Artifact {
            path: REQUIREMENTS_FILE.to_owned(),
            sha256: address(&requirements),
            size_bytes: requirements.len() as u64,
        });
        let list = encode_file_list(files);
        Self {
            list_sha256: address(&list),
            requirements,
            list,
        }
    }

    async fn store(&self, app: &App) -> Result<(), ApiError> {
        app.store_small(&self.requirements).await?;
        app.store_small(&self.list).await?;
        Ok(())
    }
}

/// Builds the requirements file from the model's manifest and the model server's dependencies.
fn requirements(manifest: &serde_json::Value) -> String {
    let declared = manifest["requirements"].as_array().into_iter().flatten();
    let mut lines: Vec<&str> = declared.filter_map(serde_json::Value::as_str).collect();
    let known: Vec<String> = lines.iter().map(|line| package_name(line)).collect();
    // Add only packages that the manifest does not list, so that the model keeps the versions it was trained with.
    lines.extend(
        SERVING_REQUIREMENTS
            .iter()
            .filter(|line| !known.contains(&package_name(line))),
    );
    lines.sort_unstable();
    lines.iter().map(|line| format!("{line}\n")).collect()
}

/// Extracts the package name from a requirement, normalised according to PEP 503.
fn package_name(line: &str) -> String {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let name = line.trim().split(|letter| !is_name(letter)).next();
    name.unwrap_or_default()
        .replace(['_', '.'], "-")
        .to_lowercase()
}

/// POST /v1/deployments/{model}/{change}. Applies one of [`CHANGES`] to a deployment.
pub async fn change(
    Call { app, identity }: Call,
    Path((name, action)): Path<(String, String)>,
    key: IdempotencyKey,
    Json(request): Json<DeploymentChange>,
) -> Result<Json<DeploymentView>, ApiError> {
    identity.require(Role::Member)?;
    let (model, served) = app.driver.read(|state| {
        let deployment = visible_deployment(state, &identity, &name)?;
        let newest = deployment
            .releases
            .iter()
            .rev()
            .find(|(_, release)| !release.phase.is_ended())
            .map(|(version, _)| *version);
        Ok::<_, ApiError>((deployment.model.clone(), deployment.production.or(newest)))
    })?;
    let version = request.version.or(served);
    let require_version =
        || version.ok_or_else(|| ApiError::from(unknown_deployment(model.as_str())));
    let command = match action.as_str() {
        "scale" => Command::Scale(commands::Scale {
            version: require_version()?,
            replicas: request.replicas.ok_or_else(|| {
                ApiError::invalid("the number of replicas is required")
                    .allowed("replicas: 1 or more")
            })?,
            reason: request.reason,
            model,
        }),
        "shadow" => Command::Shadow(commands::Shadow {
            version: request.version.ok_or_else(|| {
                ApiError::invalid("the version to receive shadow traffic is required")
                    .allowed("a staged version")
            })?,
            percent: request.percent.unwrap_or(100),
            model,
        }),
        "pause" | "resume" => {
            // Find the canary: the release that is being rolled out, rather than the release already in production.
            let canary = app.driver.read(|state| {
                let releases = &state.deployments().get(&model)?.releases;
                let mut rolling_out = releases.iter().rev().filter(|(_, release)| {
                    !release.phase.is_ended()
                        && release.phase != coordinator_core::deployments::ReleasePhase::Serving
                });
                rolling_out.next().map(|(version, _)| *version)
            });
            Command::Pause(commands::Pause {
                version: request
                    .version
                    .or(canary)
                    .map_or_else(require_version, Ok)?,
                is_paused: action == "pause",
                model,
            })
        }
        // A repeated request must not be checked against the state that it has changed.
        "rollback" if resolution::earlier_result(&app, &identity, &key).is_some() => {
            return view(&app, &identity, &name).map(Json);
        }
        "rollback" => app.driver.read(|state| {
            rollback::command(
                visible_deployment(state, &identity, &name)?,
                request.clone(),
            )
        })?,
        "stop" => Command::StopServing(commands::StopServing {
            version: request.version,
            reason: request.reason,
            model,
        }),
        "restart" => Command::Restart(commands::Restart {
            version: require_version()?,
            reason: request.reason,
            model,
        }),
        "access" => app
            .driver
            .read(|state| access_command(state, model, request.clone()))?,
        other => {
            return Err(
                ApiError::not_found(format!("unknown deployment action {other:?}"))
                    .allowed(CHANGES.join(", ")),
            );
        }
    };
    app.driver.read(|state| {
        let deployment = visible_deployment(state, &identity, &name)?;
        let releases = deployment.releases.iter();
        let served = releases.filter(|(_, release)| !release.phase.is_ended());
        let changed: Vec<u64> = match &command {
            Command::Scale(commands::Scale { version, .. })
            | Command::Shadow(commands::Shadow { version, .. })
            | Command::Restart(commands::Restart { version, .. })
            | Command::Pause(commands::Pause { version, .. })
            | Command::StopServing(commands::StopServing {
                version: Some(version),
                ..
            }) => vec![*version],
            Command::SetAccess(_) => access::governing_versions(deployment),
            Command::RollBack(_) => {
                Vec::from_iter(rollback::plan(deployment).and_then(|plan| plan.from.or(plan.to)))
            }
            _ => served.map(|(version, _)| *version).collect(),
        };
        require_release_owner(state, &identity, deployment, changed)
    })?;
    if !request.dry_run {
        app.propose(&identity, key.validate()?, command).await?;
    }
    view(&app, &identity, &name).map(Json)
}

fn access_command(
    state: &Replicated,
    model: ModelName,
    request: DeploymentChange,
) -> Result<Command, ApiError> {
    if request.version.is_some() {
        return Err(
            ApiError::invalid("access applies to all versions of a deployment")
                .hint("leave out the version"),
        );
    }
    let access = request.access.ok_or_else(|| {
        ApiError::invalid("the access is required").allowed(DeploymentAccess::SYNTAX)
    })?;
    state.check_access(Some(&access))?;

    Ok(Command::SetAccess(commands::SetAccess {
        model,
        access,
        reason: request.reason,
    }))
}

/// GET /v1/approvals. Lists requests to approve a release: open requests first, then the newest.
pub async fn approvals(Call { app, identity }: Call) -> Json<ApprovalList> {
    let mut approvals: Vec<_> = app.driver.read(|state| {
        let deployments = state
            .deployments()
            .values()
            .filter(|deployment| identity.may_see(&deployment.tenant));
        deployments
            .flat_map(|deployment| {
                deployment.releases.iter().filter_map(|(version, release)| {
                    let approval = release.approval.as_ref()?;
                    Some(approval_view(
                        state,
                        &deployment.model,
                        *version,
                        release,
                        approval,
                    ))
                })
            })
            .collect()
    });
    approvals.sort_by_key(|one| (one.state != "awaited", std::cmp::Reverse(one.expires_us)));
    Json(ApprovalList { approvals })
}

/// POST /v1/approvals/{model}/{version}. Approves or denies a release.
pub async fn decide_approval(
    Call { app, identity }: Call,
    Path((name, version)): Path<(String, u64)>,
    key: IdempotencyKey,
    Json(request): Json<ConsentRequest>,
) -> Result<Json<DeploymentView>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let model = app.driver.read(|state| {
        visible_deployment(state, &identity, &name).map(|deployment| deployment.model.clone())
    })?;
    let command = Command::Consent(commands::Consent {
        model,
        version,
        digest: request.digest,
        agrees: request.agrees,
        reason: request.reason,
        user: identity.user.clone(),
        token: identity.token.clone(),
    });
    app.propose(&identity, key.validate()?, command).await?;
    view(&app, &identity, &name).map(Json)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requirements_keep_versions_pinned_by_model_and_add_server_dependencies() {
        let manifest = serde_json::json!({
            "requirements": ["numpy==2.1.0; python_version >= \"3.11\"", "Prometheus_Client", "scikit-learn==1.6.0"]
        });
        let lines = requirements(&manifest);
        assert_eq!(
            lines,
            "Prometheus_Client\nnumpy==2.1.0; python_version >= \"3.11\"\nscikit-learn==1.6.0\n\
             starlette>=0.27,<2\nuvicorn>=0.22,<1\n"
        );
        assert_eq!(
            requirements(&serde_json::Value::Null).lines().count(),
            SERVING_REQUIREMENTS.len()
        );
    }
}
