//! What is asked of served models.

use super::types::{self, AccuracyDrop};
use crate::audit::{Record, release_subject};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::releases::DeployRequest;
use platform_spec::{
    DEPLOYMENTS_LEVEL, HEALTH_LEVEL, INTEGRITY_LEVEL, MEASURED_MEMORY_LEVEL, ModelName,
    PIPELINES_LEVEL, Role, TenantName, UserName,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Serve a version of a model, or bring a staged one into production.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deploy {
    /// What, as asked for; resolved in `apply`.
    pub request: Box<DeployRequest>,
    /// Tenant that serves it.
    pub tenant: TenantName,
    /// Who asks.
    pub user: UserName,
    /// With which role.
    pub role: Role,
}

impl CommandHandler for Deploy {
    fn feature_level(&self) -> u32 {
        let score = self.request.score.as_ref();
        if score.is_some_and(|score| score.flaw.is_some()) {
            INTEGRITY_LEVEL
        } else if self.request.awaits_measure {
            MEASURED_MEMORY_LEVEL
        } else {
            DEPLOYMENTS_LEVEL
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.deploy(&self.request, &self.tenant, &self.user, self.role, actor)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.request.model, self.request.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("goal", &self.request.goal)
            .with("tenant", &self.tenant)
            .with("user", &self.user)
            .with("role", self.role.as_str())
            .with("overrides", &self.request.overrides)
            .with("reason", &self.request.reason)
            .with("stateful", &self.request.is_stateful)
            .with("bypass_pipeline", &self.request.bypass_pipeline)
            .with("tags", &self.request.tags)
    }
}

/// A second person approves or rejects a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Consent {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// Digest of what was read.
    pub digest: String,
    /// Whether they agree.
    pub agrees: bool,
    /// Why.
    pub reason: Option<String>,
    /// Who.
    pub user: UserName,
    /// Id of the token that they show.
    pub token: String,
}

impl CommandHandler for Consent {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let decision = types::ApprovalDecision {
            by: self.user.clone(),
            at_us: state.time_us,
            agrees: self.agrees,
            reason: self.reason.clone(),
        };
        state.decide_approval(
            &self.model,
            self.version,
            &self.digest,
            decision,
            &self.token,
            actor,
        )
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("agrees", &self.agrees)
            .with("digest", &self.digest)
            .with("token", &self.token)
            .with("reason", &self.reason)
    }
}

/// Judge a release by the part of the traffic that it has served.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JudgeCanary {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// With so much of the requests; ignored when it has another part by now.
    pub canary_percent: u32,
    /// Whether it is as good as what it is to replace.
    pub is_good: bool,
    /// What was seen.
    pub seen: String,
}

impl CommandHandler for JudgeCanary {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let JudgeCanary {
            model,
            version,
            canary_percent,
            is_good,
            seen,
        } = self;
        Ok(state.apply_canary_result(model, *version, *canary_percent, *is_good, seen))
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("canary_percent", &self.canary_percent)
            .with("is_good", &self.is_good)
            .with("seen", &self.seen)
    }
}

/// Change how many replicas a release has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Scale {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// So many.
    pub replicas: u32,
    /// Why, where it is more than the default.
    pub reason: Option<String>,
}

impl CommandHandler for Scale {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.scale(
            &self.model,
            self.version,
            self.replicas,
            self.reason.as_deref(),
        )
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("replicas", &self.replicas)
            .with("reason", &self.reason)
    }
}

/// Send a staged release copies of the requests to production.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shadow {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// Of so many requests in a hundred; 0: of none.
    pub percent: u32,
}

impl CommandHandler for Shadow {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.shadow(&self.model, self.version, self.percent)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("percent", &self.percent)
    }
}

/// Give a release as many replicas as its requests need.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Autoscale {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// So many; 0 while a staged one sleeps.
    pub replicas: u32,
}

impl CommandHandler for Autoscale {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.autoscale(&self.model, self.version, self.replicas)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("replicas", &self.replicas)
    }
}

/// Record how much memory a model used when it was validated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteMemory {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// MiB; 0: nobody measured it.
    pub memory_mib: u64,
}

impl CommandHandler for NoteMemory {
    fn feature_level(&self) -> u32 {
        MEASURED_MEMORY_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_measured_memory(&self.model, self.version, self.memory_mib)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("memory_mib", &self.memory_mib)
    }
}

/// Record all columns of a model's inputs and answers whose values have drifted from those of its training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteDrift {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// By name.
    pub columns: BTreeSet<String>,
}

impl CommandHandler for NoteDrift {
    fn feature_level(&self) -> u32 {
        HEALTH_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_drift(&self.model, self.version, &self.columns)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with_list("columns", &self.columns)
    }
}

/// Record that the live accuracy of a model has fallen, or has recovered.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteAccuracy {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// Absent: it has recovered.
    pub fallen: Option<AccuracyDrop>,
}

impl CommandHandler for NoteAccuracy {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_accuracy(&self.model, self.version, self.fallen)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("fallen", &self.fallen)
    }
}

/// Keep a release at its part of the traffic, or let it continue.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pause {
    /// Model.
    pub model: ModelName,
    /// Its version.
    pub version: u64,
    /// Whether it stays.
    pub is_paused: bool,
}

impl CommandHandler for Pause {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.pause(&self.model, self.version, self.is_paused)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("is_paused", &self.is_paused)
    }
}

/// Bring back the version that was in production before, or stop the one on trial.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RollBack {
    /// Model.
    pub model: ModelName,
    /// Why.
    pub reason: String,
}

impl CommandHandler for RollBack {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.roll_back(&self.model)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.model.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Stop serving a version, or the whole model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StopServing {
    /// Model.
    pub model: ModelName,
    /// Its version; absent: every one.
    pub version: Option<u64>,
    /// Why.
    pub reason: Option<String>,
}

impl CommandHandler for StopServing {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.stop_serving(&self.model, self.version)
    }

    fn subject(&self, _events: &[Event]) -> String {
        match self.version {
            Some(version) => release_subject(&self.model, version),
            None => self.model.to_string(),
        }
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}
