//! Deployments of registered models, their releases and approvals.

use crate::http::Artifact;
use platform_spec::services::{Health, ServiceRouting};
use platform_spec::{DeploymentAccess, Override, RunSpec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Request to serve a version of a registered model, or a command.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeploymentRequest {
    /// Name of the registered model or of the service.
    pub model: String,
    /// Version of the model. Defaults to the latest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Whether to promote the version to production after staging.
    #[serde(default)]
    pub production: bool,
    /// Pool for the replicas. Defaults to `default`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pool: Option<String>,
    /// Cost tags. Missing ones are taken from the run that trained the model.
    #[serde(default)]
    pub tags: BTreeMap<String, String>,
    /// Whether the model is stateful. If so, requests are not retried on another replica, and one replica is enough.
    #[serde(default)]
    pub stateful: bool,
    /// Skip validation and canary. Another person has to approve this.
    #[serde(default)]
    pub bypass_pipeline: bool,
    /// Settings that differ from the defaults of the policy.
    #[serde(default)]
    pub overrides: DeploymentOverrides,
    /// Reason for the deployment or its overrides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
    /// A command to serve in place of a registered model. It becomes the next version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Box<ServiceRequest>>,
    /// How long gateways wait for data from a replica, in milliseconds. Absent: one minute, or ten for an LLM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Origins whose pages may call the deployment from a browser, or `*` for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// Time after which an unhealthy replica is replaced, in milliseconds. 0: never. Absent: 30 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy_timeout_ms: Option<u64>,
    /// Maximum size of a request body. Absent: 64 MiB, or 16 for the model server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// Who may call. Absent: the deployment keeps its access, or gets the policy's default if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
}

/// A command that serves HTTP.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRequest {
    /// Specification of each replica, with `launch.http`. The deployment sets its `name`, `model` and `preemptible`.
    pub run: RunSpec,
    /// How gateways treat its requests.
    #[serde(default)]
    pub routing: ServiceRouting,
    /// Time in which the started command must become ready, in milliseconds. Absent: 10 minutes, or 30 for an LLM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_timeout_ms: Option<u64>,
}

/// Settings of a deployment that replace the defaults of the policy.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeploymentOverrides {
    /// Number of replicas.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Whole GPUs for each replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// CPU for each replica, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    /// Memory for each replica, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Condition on a metric of the run that trained the model, for example `accuracy>=0.6` or `rmse<=3.5`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// Deployments that the caller may read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentList {
    /// Deployments, by name of the model.
    pub deployments: Vec<DeploymentView>,
}

/// A current or past deployment of a model, with all its releases.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct DeploymentView {
    /// Name of the model. Gateways serve it as `/NAME`.
    pub model: String,
    /// Tenant that owns the deployment.
    pub tenant: String,
    /// Production version, which serves requests to `/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub production: Option<u64>,
    /// URL of the version in production. Absent while no gateway is connected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Releases, newest first.
    pub releases: Vec<ReleaseView>,
    /// What a rollback would do now. Absent if there is nothing to roll back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollback: Option<RollbackView>,
    /// Whether production has its replicas. Absent if no version is in production.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<Health>,
    /// Why production is degraded or down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_cause: Option<String>,
    /// When production became degraded or down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy_since_us: Option<u64>,
    /// Who may call the deployment. Absent: all tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
}

/// The effect of a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RollbackView {
    /// Version that stops: the one being rolled out, or else the one in production, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<u64>,
    /// Version that is in production afterwards, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u64>,
}

/// The release of one version of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseView {
    /// Version of the model.
    pub version: u64,
    /// Framework of the model, the name of an LLM engine, or `service`.
    pub framework: String,
    /// `awaiting-approval`, `validating`, `starting`, `staged`, `promoting`, `serving`, `retiring`, `retired` or
    /// `failed`. With `dry_run`: `planned`.
    pub state: String,
    /// Status detail: the current step, the reason for waiting, or the cause of failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Target of the release: `staging` or `production`.
    pub goal: String,
    /// Whether the release has reached `goal` (staging or production) or failed for good. It then changes only on
    /// request.
    pub settled: bool,
    /// URL of this version: `/NAME/vN`, or `/NAME@N/` for a service. Absent until a gateway is connected and a replica is ready.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Percentage of requests to `/NAME` routed to this version.
    pub weight_percent: u32,
    /// Whether the rollout is paused.
    pub paused: bool,
    /// Percentage of requests to `/NAME` mirrored to this version. The responses are discarded.
    pub shadow_percent: u32,
    /// Desired number of replicas.
    pub replicas: u32,
    /// Number of replicas that was requested. Autoscaling adds to it under load.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub min_replicas: Option<u32>,
    /// Number of replicas that accept requests.
    pub ready: u32,
    /// Run ids of the replicas.
    pub runs: Vec<String>,
    /// Id of the run that validates the model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation: Option<String>,
    /// When the validation began, after its environment was built.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub validation_started_us: Option<u64>,
    /// User who requested the release.
    pub user: String,
    /// When the release was requested.
    pub requested_us: u64,
    /// State history, oldest first.
    pub steps: Vec<ReleaseStepView>,
    /// Whole GPUs for each replica.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpus: Option<u32>,
    /// CPU reserved for each replica, if any, in thousandths of a core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_milli: Option<u64>,
    /// Memory for each replica, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Base container image. Absent if replicas run as processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Metric threshold and the model's measured value.
    pub metric: MetricGateView,
    /// Settings that differ from the defaults of the policy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overrides: Vec<Override>,
    /// Reason that was given for the release or its overrides.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Approval by another person, if one is required.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approval: Option<ApprovalView>,
    /// Cost tags.
    pub tags: BTreeMap<String, String>,
    /// Input or prediction columns that have drifted from the training data.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub drifted: Vec<String>,
    /// Typical duration of each state in recent releases.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub usual: Vec<UsualStepView>,
    /// The command, if the release is a service. Only members see its environment variables.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Box<ServiceRequest>>,
    /// Id of a service's replica that ended last, or of the one that made the release fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<String>,
    /// How long gateways wait for data from a replica, in milliseconds. Absent: one minute, or ten for an LLM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Origins whose pages may call the deployment from a browser, or `*` for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// Time after which an unhealthy replica is replaced, in milliseconds. 0: never. Absent: 30 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy_timeout_ms: Option<u64>,
    /// Maximum size of a request body. Absent: 64 MiB, or 16 for the model server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// Access that this release requests, until it applies to the whole deployment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
    /// During a restart: the number of replicas from before it that have not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restarting: Option<u32>,
    /// Settings of the production version that this planned or unfinished release lacks, such as `--env MODE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dropped: Vec<String>,
}

/// How long recent releases typically stayed in one state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UsualStepView {
    /// State of the release.
    pub state: String,
    /// Median duration.
    pub median_ms: u64,
    /// Number of releases that were measured.
    pub count: u32,
}

/// A state that a release has reached.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ReleaseStepView {
    /// State of the release.
    pub state: String,
    /// Time at which the release entered the state.
    pub at_us: u64,
    /// Percentage of requests routed to the canary at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub canary_percent: Option<u32>,
}

/// A metric threshold that a model must meet, and the measured value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MetricGateView {
    /// Condition that the metric must meet, for example `accuracy>=0.75`. Empty for a service.
    pub needed: String,
    /// Last value logged by the training run, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<f64>,
    /// Name of the metric that was compared, for example `val_accuracy`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<String>,
}

/// The approval of a release by another person.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ApprovalView {
    /// Name of the model.
    pub model: String,
    /// Version of the model.
    pub version: u64,
    /// User who requested the release.
    pub user: String,
    /// Reasons why an approval is required.
    pub needed_for: Vec<String>,
    /// Hash of the release request. An approval with a different hash is rejected as stale.
    pub digest: String,
    /// When the request for approval expires.
    pub expires_us: u64,
    /// `awaited`, `expired`, `approved` or `denied`.
    pub state: String,
    /// User who approved or denied it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// Reason for the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Approvals that the caller may read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ApprovalList {
    /// Approval requests: those awaiting a decision first, then newest first.
    pub approvals: Vec<ApprovalView>,
}

/// Approves or denies a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConsentRequest {
    /// `digest` of the approval request that was reviewed.
    pub digest: String,
    /// `true` approves the release, `false` denies it.
    pub agrees: bool,
    /// Reason for the decision.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// Requests to a model, minute by minute.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficHistory {
    /// Minutes with requests, oldest first, at most 1440.
    pub minutes: Vec<TrafficMinute>,
}

/// Requests to one version of a model in a minute.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrafficMinute {
    /// Version of the model.
    pub version: u64,
    /// Start of the minute.
    pub from_us: u64,
    /// End of the minute.
    pub until_us: u64,
    /// Number of completed requests.
    pub requests: u64,
    /// Number of failed requests.
    pub errors: u64,
    /// Median latency.
    pub p50_ms: f64,
    /// 99th percentile of the latency.
    pub p99_ms: f64,
}

/// Options for an action on a deployment, such as `scale` or `shadow`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DeploymentChange {
    /// Version to change. Defaults to the production version, or else the latest served. Required for `shadow`.
    /// A `rollback` is rejected unless it stops or restores this version.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Number of replicas. Required for `scale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// With `shadow`: percentage of production requests to copy to this version. Defaults to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u32>,
    /// Who may call the deployment, in all its versions. Required for `access`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
    /// Reason, for the audit log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Check the request without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// List of the files that a release's replicas need on their nodes. The list is stored as a blob.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FileList {
    /// Files, each with its own hash.
    pub files: Vec<Artifact>,
}
