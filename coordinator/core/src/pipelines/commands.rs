//! Commands issued by a running pipeline.

use super::types::{ModelDecision, Step, full_key};
use crate::audit::{Record, release_subject};
use crate::deployments::{Release, ReleasePhase};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, ensure};
use platform_spec::{
    DataSource, INTEGRITY_LEVEL, LaunchOptions, ModelName, PIPELINE_TAG, PIPELINES_LEVEL, PoolName,
    RunId, STEP_TAG, StepOptions, WorkloadSpec, check_function_name,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Maximum steps per pipeline. Each is a run in the replicated state.
const MAX_STEPS: usize = 100_000;
const MAX_SOURCES: usize = 100;
/// Maximum length of a data source's address or hash, and of a reason text.
const MAX_TEXT_BYTES: usize = 1_024;
/// Maximum model deployments per pipeline.
const MAX_DECISIONS: usize = 1_000;

/// Submit a pipeline step, reusing a cached run if possible.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SubmitStep {
    pub pipeline: RunId,
    /// Name to give the pipeline if its run was submitted as an ordinary run.
    pub pipeline_name: String,
    pub function: String,
    pub name: String,
    /// The step's cache key: a hash of its code, inputs and packages.
    pub key: String,
    /// Hash of the step's code, without its inputs and packages.
    pub code: String,
    /// If set, only runs with a higher ID may be reused.
    pub newer_than: Option<RunId>,
    /// The client's explanation of the cache hit or miss. If `None`, the newest run with the same key is reused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cache_reason: Option<String>,
    /// The run from another pipeline that the client has chosen to reuse. Applies only if `cache_reason` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reuse: Option<RunId>,
    /// An archived run to reuse. The leader has looked it up in the database, by the same rules.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub archived: Option<RunId>,
    pub command: Vec<String>,
    /// SHA-256 of the input file manifest.
    pub files_sha256: Option<String>,
    /// Steps whose results are among the inputs.
    pub needs: Vec<RunId>,
    pub data: Vec<DataSource>,
    pub options: Box<StepOptions>,
}

impl SubmitStep {
    /// Whether the client allows this run from another pipeline to be reused.
    pub fn accepts(&self, run: RunId) -> bool {
        self.cache_reason.is_none() || self.reuse == Some(run)
    }

    fn check(&self, state: &State) -> Result<(), Rejection> {
        for name in [&self.pipeline_name, &self.function] {
            check_function_name(name)
                .map_err(|(error, allowed)| Rejection::invalid(error).allowed(allowed))?;
        }
        let data = self.data.iter();
        let data = data.flat_map(|one| std::iter::once(&one.address).chain(&one.fingerprint));
        let mut texts = data.chain([&self.code]).chain(&self.cache_reason);
        let is_short = texts.all(|text| text.len() <= MAX_TEXT_BYTES);
        ensure(is_short && self.data.len() <= MAX_SOURCES, || {
            Rejection::invalid(
                "the step has too many data sources, or an address or hash is too long",
            )
            .allowed(format!(
                "{MAX_SOURCES} sources, with addresses and hashes of up to {MAX_TEXT_BYTES} bytes"
            ))
        })?;
        let pipeline = state.pipelines.runs.get(&self.pipeline);
        ensure(
            pipeline.is_none_or(|one| one.steps.len() < MAX_STEPS),
            || {
                Rejection::refused(format!(
                    "{} has reached the limit of {MAX_STEPS} steps",
                    self.pipeline
                ))
                .allowed(format!("at most {MAX_STEPS}"))
                .hint("use fewer, larger steps")
            },
        )?;
        let is_own = |run: &&RunId| pipeline.is_some_and(|one| one.steps.contains_key(run));
        match self.needs.iter().find(|run| !is_own(run)) {
            Some(run) => Err(Rejection::invalid(format!(
                "{run} is not a step of {}",
                self.pipeline
            ))),
            None => Ok(()),
        }
    }

    fn spec(&self, pipeline_spec: &WorkloadSpec) -> Result<WorkloadSpec, Rejection> {
        let options = (*self.options).clone();
        let mut spec = WorkloadSpec {
            name: self.name.clone(),
            command: self.command.clone(),
            files_sha256: self.files_sha256.clone(),
            gpus: options
                .gpus
                .or(options.gpu_share_milli.is_none().then_some(0)),
            gpu_share_milli: options.gpu_share_milli,
            gpu_memory_mib: options.gpu_memory_mib,
            gpu_model: options.gpu_model,
            cpu_milli: options.cpu_milli,
            memory_mib: options.memory_mib,
            time_limit_ms: options.time_limit_ms,
            retries: options.retries,
            launch: LaunchOptions {
                shm_size_mib: options.shm_size_mib,
                data: options.data,
                volumes: options.volumes,
                ..LaunchOptions::default()
            },
            ..pipeline_spec.helper_spec()
        };
        if let Some(pool) = &options.pool {
            let pool = PoolName::new(pool)
                .map_err(|error| Rejection::invalid(error.to_string()).allowed(error.allowed))?;
            spec = spec.in_pool(&pool);
        }
        if let Some(path) = options.requirements_path {
            spec.requirements_path = Some(path).filter(|path| !path.is_empty());
        }
        spec.image = options.image.or(spec.image);
        spec.tags
            .entry(PIPELINE_TAG.to_owned())
            .or_insert_with(|| self.pipeline_name.clone());
        spec.tags.insert(STEP_TAG.to_owned(), self.function.clone());
        spec.tags.extend(options.tags);
        Ok(spec)
    }
}

impl CommandHandler for SubmitStep {
    fn feature_level(&self) -> u32 {
        match self.cache_reason {
            _ if !self.options.data.is_empty() || !self.options.volumes.is_empty() => {
                platform_spec::DATASETS_LEVEL
            }
            _ if self.archived.is_some() => platform_spec::OPERATIONS_LEVEL,
            Some(_) => INTEGRITY_LEVEL,
            None => PIPELINES_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        self.check(state)?;
        let driver = state.active_pipeline_run(self.pipeline)?;
        let (tenant, user, home) = (
            driver.tenant.clone(),
            driver.user.clone(),
            driver.home.clone(),
        );
        let spec = self.spec(&driver.spec)?;
        let key = full_key(&self.key, self.options.image.as_deref(), &driver.spec);
        let accepts = |run: &RunId| self.accepts(*run);
        let mut events = Vec::new();
        let cached = state.find_cached_step(self.pipeline, &tenant, &key, self.newer_than, accepts);
        let run = match self.archived.filter(|id| !state.is_deleted(*id)).or(cached) {
            Some(run) => run,
            None => {
                // Skip the role check: the step inherits the pipeline's priority, which was checked at submission.
                let admitted = state.admit(&tenant, None, spec)?;
                let run = state.new_run(Arc::new(admitted.spec), &tenant, &user, None);
                state.set_home_tenant(run, home);
                state.queue(run);
                let step = Step {
                    pipeline: self.pipeline,
                    key,
                    function: self.function.clone(),
                    code: self.code.clone(),
                    data: self.data.clone(),
                };
                state.pipelines.add_step(run, step);
                events.push(Event::RunQueued {
                    run,
                    again: false,
                    warnings: admitted.warnings,
                });
                run
            }
        };
        let pipeline = state
            .pipelines
            .get_or_create(self.pipeline, &self.pipeline_name);
        let is_new = pipeline.add_step(run, &self.needs, self.cache_reason.clone());
        events.push(Event::StepTaken { run, is_new });
        Ok(events)
    }

    fn subject(&self, events: &[Event]) -> String {
        let run = events.iter().find_map(|event| match event {
            Event::StepTaken { run, .. } => Some(run.to_string()),
            _ => None,
        });
        run.unwrap_or_default()
    }

    fn record(&self, state: &State) -> Record {
        let source = state.runs.get(&self.pipeline);
        let needs: Vec<String> = self.needs.iter().map(ToString::to_string).collect();
        Record::default()
            .with("pipeline", &self.pipeline.to_string())
            .with("function", &self.function)
            .with("code", &self.code)
            .with("source", &source.map(|run| &run.spec.source_sha256))
            .with("data", &self.data)
            .with("data_sets", &self.options.data)
            .with("volumes", &self.options.volumes)
            .with("image", &self.options.image)
            .with("gpus", &self.options.gpus)
            .with_list("needs", needs)
    }
}

/// Record the outcome of a pipeline's model deployment.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DecideModel {
    pub pipeline: RunId,
    /// Name to give the pipeline if its run was submitted as an ordinary run.
    pub pipeline_name: String,
    pub model: ModelName,
    pub version: u64,
    /// Rejection message, if the deployment was rejected.
    pub refusal: Option<String>,
}

impl DecideModel {
    /// Derives the deployment's outcome from the release, so that a client cannot falsely claim that a model is served.
    fn decision(&self, state: &State) -> ModelDecision {
        let tenant = state.runs.get(&self.pipeline).map(|run| &run.tenant);
        let deployment = state.deployments.get(&self.model);
        let deployment = deployment.filter(|one| Some(&one.tenant) == tenant);
        let release = deployment.and_then(|one| one.releases.get(&self.version));
        let outcome = match release.map(|release| release.phase) {
            Some(ReleasePhase::Serving) => "production",
            Some(ReleasePhase::Staged) if self.refusal.is_none() => "staging",
            Some(ReleasePhase::AwaitingApproval) => "awaiting-approval",
            _ => "kept",
        };
        let release_reason = |release: &Release| {
            let failure = release.failure.clone();
            failure.unwrap_or_else(|| format!("its release is {}", release.phase.as_str()))
        };
        let reason = self.refusal.clone().or_else(|| release.map(release_reason));
        ModelDecision {
            model: self.model.clone(),
            version: self.version,
            outcome: outcome.to_owned(),
            reason: reason.filter(|_| outcome == "kept"),
        }
    }
}

impl CommandHandler for DecideModel {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.active_pipeline_run(self.pipeline)?;
        check_function_name(&self.pipeline_name)
            .map_err(|(error, allowed)| Rejection::invalid(error).allowed(allowed))?;
        let known = state.pipelines.runs.get(&self.pipeline);
        let has_room = known.is_none_or(|one| one.decisions.len() < MAX_DECISIONS);
        let is_short = self
            .refusal
            .as_ref()
            .is_none_or(|text| text.len() <= MAX_TEXT_BYTES);
        ensure(has_room && is_short, || {
            Rejection::invalid("too many deployment decisions, or the reason is too long").allowed(format!(
                "{MAX_DECISIONS} decisions for each pipeline, with reasons of up to {MAX_TEXT_BYTES} bytes"
            ))
        })?;
        let decision = self.decision(state);
        let decisions = &mut state
            .pipelines
            .get_or_create(self.pipeline, &self.pipeline_name)
            .decisions;
        if decisions.contains(&decision) {
            return Ok(Vec::new());
        }
        decisions.retain(|one| (&one.model, one.version) != (&self.model, self.version));
        decisions.push(decision);
        Ok(vec![Event::ModelDecided {
            pipeline: self.pipeline,
        }])
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, state: &State) -> Record {
        let decision = self.decision(state);
        Record::default()
            .with("pipeline", &self.pipeline.to_string())
            .with("outcome", &decision.outcome)
            .with("reason", &decision.reason)
    }
}
