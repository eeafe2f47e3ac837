//! Pipelines: runs that start other runs, their steps.
//!
//! Results are files of the steps' runs. The state only knows which run has computed what.

use super::{DataSource, ModelName, RunId, ScheduleName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The cost tag that names the pipeline of a step.
pub const PIPELINE_TAG: &str = "pipeline";
/// The cost tag that names the function of a step.
pub const STEP_TAG: &str = "step";

/// What a run has done as a pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pipeline {
    /// Name of its Python function.
    pub name: String,
    /// The schedule that started it, and why.
    pub started_by: Option<(ScheduleName, String)>,
    /// Its steps, including those that another pipeline has run.
    pub steps: BTreeMap<RunId, StepUse>,
    /// Models that it tried to deploy.
    pub decisions: Vec<ModelDecision>,
}

/// The place of a step in one pipeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepUse {
    /// Position in the order in which the pipeline asked for its steps.
    pub position: usize,
    /// Steps of the same pipeline whose results it takes.
    pub needs: Vec<RunId>,
    /// Why it was taken from the cache, or why not.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_reason: Option<String>,
}

/// What a step computes, and from what.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The pipeline that started it, and pays for it.
    pub pipeline: RunId,
    /// Hash of its code, inputs and environment. Steps of one tenant with equal keys are candidates for reuse.
    pub key: String,
    /// Name of its Python function.
    pub function: String,
    /// Hash of that function and the project's code that it uses.
    pub code: String,
    /// Data that it reads from outside the platform.
    pub data: Vec<DataSource>,
}

/// How the deployment of a model by a pipeline has ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModelDecision {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// `production`, `staging`, `awaiting-approval`, or `kept` for one that is not served.
    pub outcome: String,
    /// Why it is kept.
    pub reason: Option<String>,
}
