//! Converts deployments between their HTTP and stored forms.

use super::progress::{detail, is_asleep, restarting};
use super::rollback;
use crate::server::{ApiError, Identity};
use coordinator_admission::releases::{
    Goal, ReleaseSpec, ServingOverrides, Threshold, dropped_settings,
};
use coordinator_core::deployments::{Approval, Availability, Deployment, Release, ReleasePhase};
use coordinator_core::state::State;
use coordinator_scheduler::explain;
use platform_proto::http::{
    ApprovalView, DeploymentOverrides, DeploymentView, MetricGateView, ModelRoute, ReleaseStepView,
    ReleaseView, ReplicaRoute, RouteTable, ServiceRequest, UsualStepView, VersionRoute,
    WorkspaceRoute,
};
use platform_spec::services::Ide;
use platform_spec::{ModelName, Role, RunSpec};
use std::collections::BTreeMap;

/// Number of recent releases used to estimate phase durations.
const DURATION_SAMPLE_SIZE: usize = 12;

pub fn overrides_from_http(requested: DeploymentOverrides) -> Result<ServingOverrides, ApiError> {
    Ok(ServingOverrides {
        replicas: requested.replicas,
        gpus: requested.gpus,
        cpu_milli: requested.cpu_milli,
        memory_mib: requested.memory_mib,
        threshold: requested
            .metric
            .as_deref()
            .map(parse_threshold)
            .transpose()?,
    })
}

pub fn goal_from_http(production: bool) -> Goal {
    if production {
        Goal::Production
    } else {
        Goal::Staging
    }
}

fn parse_threshold(text: &str) -> Result<Threshold, ApiError> {
    let invalid = || {
        ApiError::invalid(format!("invalid metric condition {text:?}"))
            .allowed("METRIC>=NUMBER or METRIC<=NUMBER, as in accuracy>=0.6, rmse<=3.5")
    };
    let (metric, at_least, bound) = match (text.split_once(">="), text.split_once("<=")) {
        (Some((metric, bound)), None) => (metric, true, bound),
        (None, Some((metric, bound))) => (metric, false, bound),
        _ => return Err(invalid()),
    };
    let (metric, bound) = (metric.trim(), bound.trim().parse::<f64>());
    match bound {
        Ok(bound) if bound.is_finite() && !metric.is_empty() => Ok(Threshold {
            metric: metric.to_owned(),
            at_least,
            bound,
        }),
        _ => Err(invalid()),
    }
}

/// Builds a deployment's HTTP view. `gateway` is the public base URL of served models.
pub fn deployment_view(
    state: &State,
    identity: &Identity,
    deployment: &Deployment,
    gateway: Option<&str>,
) -> DeploymentView {
    let url =
        |suffix: String| gateway.map(|gateway| format!("{gateway}/{}{suffix}", deployment.model));
    let releases = deployment.releases.iter().rev().map(|(version, release)| {
        let ready = state.ready_replicas(release);
        let mut view = release_view(state, &deployment.model, *version, release);
        if let Some(service) = &mut view.service
            && !identity.role.includes(Role::Member)
        {
            service.run.environment.clear();
        }
        // The paths below `/NAME/` belong to a service itself.
        let suffix = match view.service {
            Some(_) => format!("@{version}/"),
            None => format!("/v{version}"),
        };
        ReleaseView {
            url: url(suffix).filter(|_| ready > 0 || is_asleep(release)),
            weight_percent: deployment.weight_percent(*version),
            ready,
            detail: detail(state, deployment, release),
            dropped: if release.phase.is_ended() {
                Vec::new()
            } else {
                dropped(deployment, &release.spec)
            },
            ..view
        }
    });
    let production = deployment
        .production
        .and_then(|version| deployment.releases.get(&version));
    DeploymentView {
        model: deployment.model.to_string(),
        tenant: deployment.tenant.to_string(),
        production: deployment.production,
        url: production
            .and_then(|release| url(release.spec.service().map_or("", |_| "/").to_owned())),
        releases: releases.collect(),
        rollback: rollback::plan(deployment),
        health: state.availability(deployment).map(Availability::health),
        health_cause: explain::outage_cause(state, deployment),
        unhealthy_since_us: deployment.outage.map(|outage| outage.since_us),
        access: deployment.access.clone(),
    }
}

/// Returns the settings of the production version that `spec` lacks.
pub fn dropped(deployment: &Deployment, spec: &ReleaseSpec) -> Vec<String> {
    deployment
        .production_release()
        .map(|old| dropped_settings(&old.spec.request, &spec.request))
        .unwrap_or_default()
}

pub fn planned_view(spec: &ReleaseSpec, user: &str) -> ReleaseView {
    let request = &spec.request;
    ReleaseView {
        version: request.version,
        framework: request.framework.clone(),
        state: "planned".to_owned(),
        detail: None,
        goal: goal(request.goal).to_owned(),
        settled: true,
        url: None,
        weight_percent: 0,
        shadow_percent: 0,
        paused: false,
        replicas: spec.replicas,
        min_replicas: None,
        ready: 0,
        runs: Vec::new(),
        validation: None,
        validation_started_us: None,
        user: user.to_owned(),
        requested_us: 0,
        steps: Vec::new(),
        gpus: spec.gpus,
        cpu_milli: spec.cpu_milli,
        memory_mib: spec.memory_mib,
        image: spec.image.clone(),
        metric: MetricGateView {
            needed: match spec.service() {
                Some(_) => String::new(),
                None => spec.threshold.to_string(),
            },
            value: request.score.as_ref().map(|score| score.value),
            measured: request.score.as_ref().map(|score| score.metric.clone()),
        },
        overrides: spec.overrides.clone(),
        reason: request.reason.clone(),
        approval: None,
        tags: request.tags.clone(),
        drifted: Vec::new(),
        usual: Vec::new(),
        service: spec.service().map(|service| {
            Box::new(ServiceRequest {
                run: RunSpec::from(&spec.replica()),
                routing: service.routing.clone(),
                start_timeout_ms: Some(service.effective_start_timeout_ms()),
            })
        }),
        last_run: None,
        timeout_ms: request.timeout_ms,
        cors_origins: request.cors_origins.clone(),
        unhealthy_timeout_ms: request.unhealthy_timeout_ms,
        max_body_bytes: request.max_body_bytes,
        access: request.access.clone(),
        restarting: None,
        dropped: Vec::new(),
    }
}

fn release_view(state: &State, model: &ModelName, version: u64, release: &Release) -> ReleaseView {
    ReleaseView {
        drifted: release.drifted.iter().cloned().collect(),
        state: release.phase.as_str().to_owned(),
        access: release.access.clone(),
        restarting: restarting(release),
        goal: goal(release.goal).to_owned(),
        settled: is_settled(release),
        shadow_percent: release.shadow_percent,
        paused: release.is_paused,
        replicas: release.replicas,
        min_replicas: Some(release.least_replicas),
        runs: release.runs.iter().map(ToString::to_string).collect(),
        validation: release.validation.map(|run| run.to_string()),
        last_run: release.last_run.map(|run| run.to_string()),
        validation_started_us: release
            .validation
            .and_then(|run| state.runs().get(&run)?.last_attempt()?.started_us),
        requested_us: release.steps.first().map_or(0, |step| step.at_us),
        steps: release
            .steps
            .iter()
            .map(|step| ReleaseStepView {
                state: step.phase.as_str().to_owned(),
                at_us: step.at_us,
                canary_percent: (step.phase == ReleasePhase::Promoting)
                    .then_some(step.canary_percent),
            })
            .collect(),
        approval: release
            .approval
            .as_ref()
            .map(|approval| approval_view(state, model, version, release, approval)),
        usual: typical_durations(state, &release.spec.request.framework),
        memory_mib: release.replica().memory_mib,
        ..planned_view(&release.spec, release.by.as_str())
    }
}

fn goal(goal: Goal) -> &'static str {
    match goal {
        Goal::Staging => "staging",
        Goal::Production => "production",
    }
}

/// Whether the release stays in its phase until a user acts.
fn is_settled(release: &Release) -> bool {
    match release.phase {
        ReleasePhase::Staged => release.goal == Goal::Staging || release.is_paused,
        ReleasePhase::Promoting => release.is_paused,
        ReleasePhase::AwaitingApproval
        | ReleasePhase::Serving
        | ReleasePhase::Retired
        | ReleasePhase::Failed => true,
        ReleasePhase::Validating | ReleasePhase::Starting | ReleasePhase::Retiring => false,
    }
}

pub fn approval_view(
    state: &State,
    model: &ModelName,
    version: u64,
    release: &Release,
    approval: &Approval,
) -> ApprovalView {
    let decision = approval.consent.as_ref();
    let now_us = coordinator_driver::now_us().max(state.time_us());
    ApprovalView {
        model: model.to_string(),
        version,
        user: release.by.to_string(),
        needed_for: approval.needed_for.clone(),
        digest: approval.digest.clone(),
        expires_us: approval.expires_us,
        state: match decision {
            Some(decision) if decision.agrees => "approved",
            Some(_) => "denied",
            None if release.phase != ReleasePhase::AwaitingApproval => "withdrawn",
            None if approval.expires_us <= now_us => "expired",
            None => "awaited",
        }
        .to_owned(),
        by: decision.map(|decision| decision.by.to_string()),
        reason: decision.and_then(|decision| decision.reason.clone()),
    }
}

/// Returns the median validation and start-up times of a framework's recent releases.
fn typical_durations(state: &State, framework: &str) -> Vec<UsualStepView> {
    let mut durations: BTreeMap<ReleasePhase, Vec<(u64, u64)>> = BTreeMap::new();
    let releases = state
        .deployments()
        .values()
        .flat_map(|deployment| deployment.releases.values())
        .filter(|release| release.spec.request.framework == framework);
    for release in releases {
        for pair in release.steps.windows(2) {
            let (step, next) = (pair[0], pair[1]);
            if next.phase != ReleasePhase::Failed {
                let duration_us = next.at_us.saturating_sub(step.at_us);
                durations
                    .entry(step.phase)
                    .or_default()
                    .push((next.at_us, duration_us));
            }
        }
    }
    let mut usual = Vec::new();
    for phase in [ReleasePhase::Validating, ReleasePhase::Starting] {
        let Some(mut spans) = durations.remove(&phase) else {
            continue;
        };
        spans.sort_unstable();
        let mut newest: Vec<u64> = spans
            .iter()
            .rev()
            .take(DURATION_SAMPLE_SIZE)
            .map(|(_, duration_us)| *duration_us)
            .collect();
        newest.sort_unstable();
        usual.push(UsualStepView {
            state: phase.as_str().to_owned(),
            median_ms: newest[newest.len() / 2] / 1000,
            count: u32::try_from(newest.len()).unwrap_or(u32::MAX),
        });
    }
    usual
}

pub fn route_table(state: &State) -> RouteTable {
    let models = state.deployments().values().filter_map(|deployment| {
        let versions: Vec<VersionRoute> = deployment
            .releases
            .iter()
            .filter_map(|(version, release)| {
                let replicas: Vec<ReplicaRoute> = release
                    .runs
                    .iter()
                    .filter(|run| state.is_replica_ready(**run))
                    .filter_map(|run| replica(state, *run))
                    .collect();
                // Keep the route even if no replica is ready, so that requests wait for a replica instead of failing.
                let is_served = matches!(
                    release.phase,
                    ReleasePhase::Staged | ReleasePhase::Promoting | ReleasePhase::Serving
                );
                (is_served || !replicas.is_empty()).then(|| VersionRoute {
                    version: *version,
                    weight_percent: deployment.weight_percent(*version),
                    canary: release.phase == ReleasePhase::Promoting,
                    asleep: release.can_scale_to_zero() && replicas.is_empty(),
                    shadow_percent: release.shadow_percent,
                    stateful: release.spec.request.is_stateful,
                    service: release
                        .spec
                        .service()
                        .map(|service| service.routing.clone()),
                    timeout_ms: release.spec.custom_timeout_ms(),
                    max_body_bytes: release.spec.request.max_body_bytes,
                    allowed_tenants: state
                        .allowed_tenants(deployment, release)
                        .map(|tenants| tenants.iter().map(ToString::to_string).collect()),
                    cors_origins: release.spec.request.cors_origins.clone(),
                    replicas,
                })
            })
            .collect();
        (!versions.is_empty()).then(|| ModelRoute {
            model: deployment.model.to_string(),
            tenant: deployment.tenant.to_string(),
            versions,
            token_limits: deployment.token_limits.clone(),
        })
    });
    RouteTable {
        workspaces: workspace_routes(state),
        models: models.collect(),
        index: state.routes_index(),
    }
}

fn workspace_routes(state: &State) -> Vec<WorkspaceRoute> {
    let routes = state.workspaces().values().filter_map(|workspace| {
        let run = state.workspace_run(workspace)?;
        Some(WorkspaceRoute {
            tenant: workspace.tenant.to_string(),
            user: workspace.user.to_string(),
            name: workspace.name.clone(),
            keeps_prefix: workspace.options.ide == Ide::Jupyter,
            replica: run.live_ranks().next().and_then(|_| replica(state, run.id)),
        })
    });
    routes.collect()
}

fn replica(state: &State, run: platform_spec::RunId) -> Option<ReplicaRoute> {
    let attempt = state.runs().get(&run)?.last_attempt()?;
    Some(ReplicaRoute {
        id: format!("{run}-{}-0", attempt.number),
        endpoint: attempt.members.first()?.endpoint.clone()?,
    })
}
