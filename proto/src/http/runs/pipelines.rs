//! Pipelines, their steps, and where a model came from.

use crate::http::{Artifact, RunView};
use platform_spec::{DataSource, StepOptions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request of a pipeline's run for a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StepRequest {
    /// Name of the pipeline's function.
    pub pipeline: String,
    /// Name of the step's function.
    pub function: String,
    /// Name of the step's run.
    pub name: String,
    /// Hash of the step's code, inputs and packages. The server adds image, environment variables and names of secrets.
    pub key: String,
    /// Hash of the step's code alone.
    pub code: String,
    /// Use an earlier result only if its run is newer than this one.
    #[serde(default)]
    pub newer_than: Option<String>,
    /// Why the step is taken from the cache, or why not. Absent: the newest run with the same key is reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_reason: Option<String>,
    /// With `cache_reason`: the cache candidate to reuse. Absent: no run of another pipeline is reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reuse: Option<String>,
    /// Program and its arguments.
    pub command: Vec<String>,
    /// Blobs that the node puts into the project folder of the step.
    #[serde(default)]
    pub files: Vec<Artifact>,
    /// Runs of the steps whose results it takes.
    #[serde(default)]
    pub needs: Vec<String>,
    /// Data that it reads from outside the platform.
    #[serde(default)]
    pub data: Vec<DataSource>,
    /// Its resources.
    #[serde(default)]
    pub options: StepOptions,
}

/// One step of a pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepView {
    /// Id of its run.
    pub run: String,
    /// Name of its run: the function with its simple arguments.
    pub name: String,
    /// Name of its function.
    pub function: String,
    /// State of its run.
    pub state: String,
    /// Why it waits, or how it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// Whether another run of a pipeline has started it, and pays for it.
    pub cached: bool,
    /// Why it was taken from the cache, or why not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_reason: Option<String>,
    /// Runs of the steps whose results it takes.
    pub needs: Vec<String>,
    /// Number of attempts.
    pub attempts: usize,
    /// When its last attempt started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started_us: Option<u64>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Cost of its run, in millionths of the currency.
    pub cost_micro: u64,
    /// Hash of its function and the project's code that this uses.
    pub code: String,
    /// SHA-256 of the packed project folder with which it ran.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source_sha256: Option<String>,
    /// Data that it read from outside the platform.
    pub data: Vec<DataSource>,
}

/// One run of a pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PipelineView {
    /// Name of its function.
    pub name: String,
    /// Its own run, which starts the steps.
    pub run: RunView,
    /// Schedule that started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub schedule: Option<String>,
    /// Why the schedule started it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Number of steps so far.
    pub step_count: usize,
    /// Number of those that came from the cache.
    pub cached_count: usize,
    /// Cost of its own run and of the steps that it started, in millionths of the currency.
    pub cost_micro: u64,
    /// Steps, in the order in which it asked for them. Empty in lists.
    pub steps: Vec<StepView>,
    /// What became of the models that it deployed.
    pub decisions: Vec<ModelDecisionView>,
}

/// Runs of pipelines.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PipelineList {
    /// Newest first.
    pub pipelines: Vec<PipelineView>,
}

/// Runs that a pipeline may reuse for a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CacheCandidates {
    /// Up to 10 runs of the tenant with the same key that have succeeded or are in flight, newest first.
    pub steps: Vec<StepView>,
}

/// Steps that have ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct EndedSteps {
    /// Those of the requested steps that have ended, and whose records have arrived.
    pub steps: Vec<StepView>,
}

/// Request of a pipeline's run to record what became of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ModelDecisionRequest {
    /// Name of the pipeline's function.
    pub pipeline: String,
    /// Name of the model.
    pub model: String,
    /// Its version.
    pub version: u64,
    /// Why the deployment was refused, if it was.
    #[serde(default)]
    pub refusal: Option<String>,
}

/// What became of a model that a pipeline deployed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ModelDecisionView {
    /// Name of the model.
    pub model: String,
    /// Its version.
    pub version: u64,
    /// `production`, `staging`, `awaiting-approval`, or `kept`: it stays in the registry and is not served.
    pub outcome: String,
    /// Why it is kept.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The data and code that made a version of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Lineage {
    /// Name of the model.
    pub model: String,
    /// The version.
    pub version: u64,
    /// Whether it is the version in production.
    pub in_production: bool,
    /// Id of the tracked run that registered it.
    pub tracked_run: String,
    /// That run, if it ran on the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
    /// The pipeline whose step that run was, without its steps.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pipeline: Option<PipelineView>,
    /// That step and all steps from which its inputs came, oldest first.
    pub steps: Vec<StepView>,
}
