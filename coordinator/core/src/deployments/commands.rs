//! Commands for deployments and releases.

use super::types::{AccuracyDrop, ApprovalDecision};
use crate::audit::{Record, release_subject};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::releases::DeployRequest;
use platform_spec::{
    DEPLOYMENTS_LEVEL, DeploymentAccess, HEALTH_LEVEL, INTEGRITY_LEVEL, MEASURED_MEMORY_LEVEL,
    ModelName, PIPELINES_LEVEL, PRODUCTION_LEVEL, Role, SERVICES_LEVEL, TenantName, UserName,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Deploy a model version, or promote a staged one to production.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deploy {
    /// The request as submitted. `apply` fills in the defaults.
    pub request: Box<DeployRequest>,
    /// Tenant that owns the deployment.
    pub tenant: TenantName,
    pub user: UserName,
    pub role: Role,
    /// Id of the requester's token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
}

impl CommandHandler for Deploy {
    fn feature_level(&self) -> u32 {
        let score = self.request.score.as_ref();
        let DeployRequest {
            service,
            timeout_ms,
            cors_origins,
            unhealthy_timeout_ms,
            max_body_bytes,
            access,
            ..
        } = &*self.request;
        if self.request.spender.is_some() {
            platform_spec::QUOTAS_LEVEL
        } else if self.token.is_some()
            || unhealthy_timeout_ms.is_some()
            || max_body_bytes.is_some()
            || access.is_some()
        {
            PRODUCTION_LEVEL
        } else if service.is_some() || timeout_ms.is_some() || !cors_origins.is_empty() {
            SERVICES_LEVEL
        } else if score.is_some_and(|score| score.flaw.is_some()) {
            INTEGRITY_LEVEL
        } else if self.request.awaits_measure {
            MEASURED_MEMORY_LEVEL
        } else {
            DEPLOYMENTS_LEVEL
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.deploy(
            &self.request,
            &self.tenant,
            &self.user,
            self.role,
            self.token.as_deref(),
            actor,
        )
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.request.model, self.request.version)
    }

    fn record(&self, _state: &State) -> Record {
        let record = Record::default()
            .with("goal", &self.request.goal)
            .with("tenant", &self.tenant)
            .with("user", &self.user)
            .with("role", self.role.as_str())
            .with("overrides", &self.request.overrides)
            .with("reason", &self.request.reason)
            .with("stateful", &self.request.is_stateful)
            .with("bypass_pipeline", &self.request.bypass_pipeline)
            .with("tags", &self.request.tags)
            .with("timeout_ms", &self.request.timeout_ms)
            .with("cors_origins", &self.request.cors_origins)
            .with("unhealthy_timeout_ms", &self.request.unhealthy_timeout_ms)
            .with("max_body_bytes", &self.request.max_body_bytes)
            .with("access", &self.request.access)
            .with("token", &self.token);
        let Some(run) = self.request.service.as_ref().map(|service| &service.run) else {
            return record;
        };
        // Arguments and the values of variables may hold credentials, and nothing can be erased from the audit log.
        record
            .with("program", &run.command.first())
            .with("source_sha256", &run.source_sha256)
            .with("image", &run.image)
            .with("share_milli", &run.gpu_share_milli)
            .with_list("environment", run.environment.keys())
            .with("secrets", &run.secrets)
            .with("volumes", &run.launch.volumes)
            .with("data", &run.launch.data)
    }
}

/// Change who may call a deployment, in all its versions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetAccess {
    pub model: ModelName,
    pub access: DeploymentAccess,
    pub reason: Option<String>,
}

impl CommandHandler for SetAccess {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_access(&self.model, &self.access)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.model.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("access", &self.access)
            .with("reason", &self.reason)
    }
}

/// Approve or deny a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Consent {
    pub model: ModelName,
    pub version: u64,
    /// Digest of the spec that the approver reviewed.
    pub digest: String,
    pub agrees: bool,
    pub reason: Option<String>,
    pub user: UserName,
    /// Id of the approver's token.
    pub token: String,
}

impl CommandHandler for Consent {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let decision = ApprovalDecision {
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

/// Record the result of a canary analysis.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct JudgeCanary {
    pub model: ModelName,
    pub version: u64,
    /// The canary's traffic share during the analysis. The command is ignored if the share has changed since.
    pub canary_percent: u32,
    /// Whether the canary performs as well as production.
    pub is_good: bool,
    /// Summary of what the canary analysis observed.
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

/// Give up on a service's replica that has not become ready within its start timeout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ExpireStart {
    pub model: ModelName,
    pub version: u64,
}

impl CommandHandler for ExpireStart {
    fn feature_level(&self) -> u32 {
        SERVICES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.expire_start(&self.model, self.version)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
    }
}

/// Change how many replicas a release has.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Scale {
    pub model: ModelName,
    pub version: u64,
    pub replicas: u32,
    /// The user's reason for requesting more than the default number of replicas.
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

/// Mirror production traffic to a staged release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Shadow {
    pub model: ModelName,
    pub version: u64,
    /// Percentage of requests to mirror. 0 disables mirroring.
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

/// Scale a release to match its load.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Autoscale {
    pub model: ModelName,
    pub version: u64,
    /// Desired replica count. An idle staged release scales to 0.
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
    pub model: ModelName,
    pub version: u64,
    /// Memory use in MiB, or 0 if not measured.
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

/// Record the input and output columns that have drifted from the training data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteDrift {
    pub model: ModelName,
    pub version: u64,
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
    pub model: ModelName,
    pub version: u64,
    /// The accuracy drop, or `None` after recovery.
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

/// Pause or resume a rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Pause {
    pub model: ModelName,
    pub version: u64,
    /// `true` to pause, `false` to resume.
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

/// Abort the rollout in progress, or else restore the previous production version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RollBack {
    pub model: ModelName,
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

/// Stop serving one or all versions of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StopServing {
    pub model: ModelName,
    /// Version to stop. `None` stops all.
    pub version: Option<u64>,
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
