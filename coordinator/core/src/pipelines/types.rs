//! Pipelines: runs that start other runs, their steps.
//!
//! Results are files of the steps' runs. The state only knows which run has computed what.

use crate::runs::{Run, RunOutcome, RunPhase};
use platform_spec::{DataSource, ModelName, RunId, ScheduleName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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

/// All pipelines and steps, ended ones too.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Pipelines {
    /// Pipelines, by their own run.
    pub runs: BTreeMap<RunId, Pipeline>,
    /// Steps, by their run.
    pub steps: BTreeMap<RunId, Step>,
    /// Derived: the runs of each key, oldest first.
    #[serde(skip)]
    pub(super) by_key: BTreeMap<String, Vec<RunId>>,
}

impl Pipelines {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(crate) fn reindex(&mut self) {
        self.by_key.clear();
        for (run, step) in &self.steps {
            self.by_key.entry(step.key.clone()).or_default().push(*run);
        }
    }

    /// The pipeline of a run, which becomes one if it is not yet.
    pub(crate) fn get_or_create(&mut self, run: RunId, name: &str) -> &mut Pipeline {
        self.runs.entry(run).or_insert_with(|| Pipeline {
            name: name.to_owned(),
            started_by: None,
            steps: BTreeMap::new(),
            decisions: Vec::new(),
        })
    }

    pub(super) fn add_step(&mut self, run: RunId, step: Step) {
        self.by_key.entry(step.key.clone()).or_default().push(run);
        self.steps.insert(run, step);
    }

    /// The steps whose results a step took when it ran.
    pub fn needs(&self, run: RunId) -> &[RunId] {
        let step = self.steps.get(&run);
        let used = step.and_then(|step| self.runs.get(&step.pipeline)?.steps.get(&run));
        used.map_or(&[], |used| &used.needs)
    }

    /// A step and all steps from which its inputs come, oldest first.
    pub fn lineage(&self, run: RunId) -> BTreeSet<RunId> {
        let mut found = BTreeSet::new();
        let mut pending = vec![run];
        while let Some(run) = pending.pop() {
            if self.steps.contains_key(&run) && found.insert(run) {
                pending.extend(self.needs(run));
            }
        }
        found
    }
}

impl Pipeline {
    /// Adds a step. Answers whether it is new to this pipeline.
    pub(super) fn add_step(
        &mut self,
        run: RunId,
        needs: &[RunId],
        cache_reason: Option<String>,
    ) -> bool {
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

/// Whether a run has its result, or may still get it.
pub(super) fn can_succeed(run: &Run) -> bool {
    match &run.phase {
        RunPhase::Ended { outcome, .. } => *outcome == RunOutcome::Succeeded,
        _ => run.cancelled.is_none(),
    }
}

/// The client's key, with the parts of the environment that the server decides.
pub(super) fn full_key(key: &str, image: Option<&str>, pipeline_spec: &WorkloadSpec) -> String {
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
