//! Pipelines: runs that start other runs as steps.
//!
//! Step results are stored as files of their runs. The state only maps cache keys to runs.

use crate::runs::{Run, RunOutcome, RunPhase};
use platform_spec::{DataSource, ModelName, RunId, ScheduleName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The steps and deployments of a pipeline run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pipeline {
    /// Name of the Python function.
    pub name: String,
    /// The schedule that started this pipeline and why it fired. `None` if no schedule started the pipeline.
    pub started_by: Option<(ScheduleName, String)>,
    /// Steps, including those reused from other pipelines.
    pub steps: BTreeMap<RunId, StepUse>,
    pub decisions: Vec<ModelDecision>,
}

/// One pipeline's use of a step.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StepUse {
    pub position: usize,
    /// Upstream steps in the same pipeline.
    pub needs: Vec<RunId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Step {
    /// The pipeline that started and pays for the step.
    pub pipeline: RunId,
    /// Cache key: a hash of the step's code, inputs and environment. Cached results are shared within a tenant.
    pub key: String,
    pub function: String,
    /// Hash of the step's function and of the project code that the function uses.
    pub code: String,
    pub data: Vec<DataSource>,
}

/// The outcome of a pipeline's model deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ModelDecision {
    pub model: ModelName,
    pub version: u64,
    /// `production`, `staging`, `awaiting-approval`, or `kept` if the model version is not served.
    pub outcome: String,
    /// Reason why the version is not served.
    pub reason: Option<String>,
}

/// All pipelines and steps that are not archived.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Pipelines {
    pub runs: BTreeMap<RunId, Pipeline>,
    pub steps: BTreeMap<RunId, Step>,
    /// Index of the runs with each cache key, oldest first. Rebuilt from the steps.
    #[serde(skip)]
    pub by_key: BTreeMap<String, Vec<RunId>>,
}

impl Pipelines {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.steps.is_empty()
    }

    pub fn reindex(&mut self) {
        self.by_key.clear();
        for (run, step) in &self.steps {
            self.by_key.entry(step.key.clone()).or_default().push(*run);
        }
    }

    pub fn get_or_create(&mut self, run: RunId, name: &str) -> &mut Pipeline {
        self.runs.entry(run).or_insert_with(|| Pipeline {
            name: name.to_owned(),
            started_by: None,
            steps: BTreeMap::new(),
            decisions: Vec::new(),
        })
    }

    pub fn add_step(&mut self, run: RunId, step: Step) {
        self.by_key.entry(step.key.clone()).or_default().push(run);
        self.steps.insert(run, step);
    }
}

impl Pipeline {
    pub fn add_step(&mut self, run: RunId, needs: &[RunId], cache_reason: Option<String>) -> bool {
        let is_new = !self.steps.contains_key(&run);
        if is_new {
            let (position, needs) = (self.steps.len(), needs.to_vec());
            self.steps.insert(
                run,
                StepUse {
                    position,
                    needs,
                    cache_reason,
                },
            );
        }
        is_new
    }
}

pub fn can_succeed(run: &Run) -> bool {
    match &run.phase {
        RunPhase::Ended { outcome, .. } => *outcome == RunOutcome::Succeeded,
        _ => run.cancelled.is_none(),
    }
}

/// Hashes the client's cache key with the image, environment and secret names.
pub fn full_key(key: &str, image: Option<&str>, pipeline_spec: &WorkloadSpec) -> String {
    let image = image.or(pipeline_spec.image.as_deref());
    let parts = (
        key,
        image,
        &pipeline_spec.environment,
        &pipeline_spec.secrets,
    );
    let parts = serde_json::to_vec(&parts).expect("strings serialize to JSON");
    blake3::hash(&parts).to_hex().to_string()
}
