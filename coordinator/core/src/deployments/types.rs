//! Deployments, their releases and rollout phases.

use coordinator_admission::releases::{Goal, ReleaseSpec, ServiceSpec, replica_memory_mib};
use platform_spec::services::Health;
use platform_spec::{
    DeploymentAccess, ModelName, NodeName, PoolName, RunId, TenantName, TokenLimits, UserName,
    WorkloadSpec, tenant_of,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Traffic percentages of the successive canary steps.
pub const CANARY_WEIGHTS_PERCENT: [u32; 2] = [10, 50];
/// The step of a rolling update in which the remaining replicas are exchanged. It has no canary analysis.
pub const FINAL_STEP_PERCENT: u32 = 100;

/// A model or service that is or was served.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    pub model: ModelName,
    /// Tenant that owns and pays for the deployment.
    pub tenant: TenantName,
    /// Production version, which the gateway serves at `/NAME`.
    pub production: Option<u64>,
    /// Previous production version.
    pub previous: Option<u64>,
    /// Releases by model version.
    pub releases: BTreeMap<u64, Release>,
    #[serde(default, skip_serializing_if = "TokenLimits::is_empty")]
    pub token_limits: TokenLimits,
    /// Set while production has fewer ready replicas than it should.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outage: Option<Outage>,
    /// Who may call. `None` if it was never set, which allows everybody.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub since_us: u64,
    /// The worst health of which subscribers were notified.
    pub notified: Health,
}

/// A rollout that has no room next to production, and so takes over its replicas' places one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollingUpdate {
    /// Replicas that the production version keeps. It gets the others back if the rollout ends early.
    pub old_replicas: u32,
    /// The new version's share of the ready replicas, which limits its share of the traffic.
    pub max_percent: u32,
    /// When the old replicas that were stopped last had ended.
    pub freed_us: Option<u64>,
}

/// The rollout of one model version.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Release {
    pub spec: Arc<ReleaseSpec>,
    pub goal: Goal,
    pub phase: ReleasePhase,
    /// Percentage of production traffic that this release receives as a canary.
    pub canary_percent: u32,
    /// Percentage of production traffic that is mirrored to this release while it is staged.
    pub shadow_percent: u32,
    pub is_paused: bool,
    /// Whether this is a rollback, which skips the canary steps.
    pub is_rollback: bool,
    /// Desired replica count.
    pub replicas: u32,
    /// Replica count that the user requested. Autoscaling treats it as a minimum, except when scaling to zero.
    pub least_replicas: u32,
    pub validation: Option<RunId>,
    /// Replica runs that have not ended.
    pub runs: BTreeSet<RunId>,
    /// Number of consecutive replicas that ended without becoming ready.
    pub unready_ends: u32,
    pub by: UserName,
    /// Who requested the release, such as `user:ana@nlp`. `None` for old log entries that did not name the tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// Phase history, oldest first.
    pub steps: Vec<ReleaseStep>,
    /// Approval request, if one is required.
    pub approval: Option<Approval>,
    pub failure: Option<String>,
    /// Input and output columns that have drifted from the training data.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drifted: BTreeSet<String>,
    /// Set while the model's live accuracy, measured on labelled rows, is below the expected accuracy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallen: Option<AccuracyDrop>,
    /// Memory used during validation, in MiB. 0 if not measurable, `None` until reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_mib: Option<u64>,
    /// For a service: the replica that ended last, or the one that made the release fail.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_run: Option<RunId>,
    /// A replica's spec as it last passed admission. Replacements use it, so that later rules do not affect them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admitted_replica: Option<Arc<WorkloadSpec>>,
    /// In production: the part of `replicas` that the release has reached. The rest is still subject to admission.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub established_replicas: Option<u32>,
    /// Replicas with a lower id are being replaced, because a user requested a restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart_before: Option<RunId>,
    /// The first replica that avoids the others' nodes, because one has failed to start next to another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread_from: Option<RunId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rolling_update: Option<RollingUpdate>,
    /// Requested access that does not apply to the deployment yet, because the release is staged or awaits approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
}

/// A drop of live accuracy below the expected value.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct AccuracyDrop {
    /// Accuracy on labelled rows when the drop was detected.
    pub live: f64,
    pub expected: f64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleasePhase {
    AwaitingApproval,
    /// A run is building the environment and testing the model.
    Validating,
    Starting,
    /// Served at `/NAME/vN`.
    Staged,
    /// Receiving a share of production traffic as a canary.
    Promoting,
    /// Serving `/NAME` as the production version.
    Serving,
    /// Replicas are finishing in-flight requests.
    Retiring,
    /// All replicas have stopped.
    Retired,
    /// The rollout failed. Its replicas are stopped or stopping.
    Failed,
}

impl ReleasePhase {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::AwaitingApproval => "awaiting-approval",
            Self::Validating => "validating",
            Self::Starting => "starting",
            Self::Staged => "staged",
            Self::Promoting => "promoting",
            Self::Serving => "serving",
            Self::Retiring => "retiring",
            Self::Retired => "retired",
            Self::Failed => "failed",
        }
    }

    pub fn needs_replicas(self) -> bool {
        matches!(
            self,
            Self::Starting | Self::Staged | Self::Promoting | Self::Serving
        )
    }

    /// Whether the release is retiring, retired or failed.
    pub fn is_ended(self) -> bool {
        matches!(self, Self::Retiring | Self::Retired | Self::Failed)
    }
}

/// A phase transition of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseStep {
    pub phase: ReleasePhase,
    pub at_us: u64,
    pub canary_percent: u32,
}

/// An approval request for a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// Reasons why approval is required.
    pub needed_for: Vec<String>,
    /// Hex-encoded BLAKE3 hash of the spec to approve. An approval or denial must include the same hash.
    pub digest: String,
    pub expires_us: u64,
    pub consent: Option<ApprovalDecision>,
    /// Actors who could have used the requester's token, as of the request. None of them is a second person.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub token_issuers: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalDecision {
    pub by: UserName,
    pub at_us: u64,
    pub agrees: bool,
    pub reason: Option<String>,
}

impl Deployment {
    /// Creates a deployment without releases.
    pub fn new(model: ModelName, tenant: TenantName) -> Self {
        Self {
            model,
            tenant,
            production: None,
            previous: None,
            releases: BTreeMap::new(),
            token_limits: TokenLimits::default(),
            outage: None,
            access: None,
        }
    }

    pub fn production_release(&self) -> Option<&Release> {
        self.releases
            .get(&self.production?)
            .filter(|release| release.phase == ReleasePhase::Serving)
    }

    /// Whether `release` is on its way to replace the production version.
    pub fn is_successor(&self, release: &Release) -> bool {
        use ReleasePhase::{Promoting, Staged, Starting, Validating};
        release.goal == Goal::Production
            && matches!(release.phase, Validating | Starting | Staged | Promoting)
            && self.production_release().is_some()
    }

    /// Returns how many replicas of a rolling update make up for those that production has given up.
    pub fn owed_replicas(&self, release: &Release) -> u32 {
        let established = self
            .production_release()
            .and_then(|old| old.established_replicas);
        release
            .rolling_update
            .zip(established)
            .map_or(0, |(update, old)| {
                (old.saturating_sub(update.old_replicas) * release.replicas).div_ceil(old.max(1))
            })
    }

    /// Returns a release's replica count, less those that have made room for a rolling update.
    pub fn desired_replicas(&self, release: &Release) -> u32 {
        let updates = self
            .releases
            .values()
            .filter_map(|other| other.rolling_update);
        updates
            .filter(|_| release.phase == ReleasePhase::Serving)
            .fold(release.replicas, |desired, update| {
                desired.min(update.old_replicas)
            })
    }

    pub fn has_services(&self) -> bool {
        self.releases
            .values()
            .any(|release| release.spec.service().is_some())
    }

    /// Returns the services that can still start replicas. That includes the target of a rollback.
    pub fn startable_services(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.releases
            .iter()
            .filter(|(version, release)| {
                !release.phase.is_ended() || self.previous == Some(**version)
            })
            .filter_map(|(_, release)| release.spec.service())
    }

    /// Returns the registered version that is in production. An engine serves it under another release number.
    pub fn production_model_version(&self) -> Option<u64> {
        match self.releases.get(&self.production?)?.spec.service() {
            Some(service) => service.versions_of(self.model.as_str()).next(),
            None => self.production,
        }
    }

    /// Returns the percentage of production traffic that a version receives.
    pub fn weight_percent(&self, version: u64) -> u32 {
        let canary_weight = |release: &Release| match release.phase {
            ReleasePhase::Promoting => {
                let max_percent = release
                    .rolling_update
                    .map_or(100, |update| update.max_percent);
                release.canary_percent.min(max_percent)
            }
            _ => 0,
        };
        if self.production == Some(version) {
            let canaries: u32 = self.releases.values().map(canary_weight).sum();
            return 100_u32.saturating_sub(canaries);
        }
        self.releases.get(&version).map_or(0, canary_weight)
    }
}

impl Release {
    /// Returns the alert text if any column has drifted.
    pub fn drift_alert(&self) -> Option<String> {
        const MAX_LISTED_COLUMNS: usize = 5;
        let request = &self.spec.request;
        let named: Vec<&str> = self
            .drifted
            .iter()
            .take(MAX_LISTED_COLUMNS)
            .map(String::as_str)
            .collect();
        let more = match self.drifted.len() - named.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        let columns = named.join(", ");
        (!named.is_empty()).then(|| {
            format!(
                "{} v{} drifts in {columns}{more}",
                request.model, request.version
            )
        })
    }

    /// Returns the alert text if live accuracy has dropped.
    pub fn accuracy_alert(&self) -> Option<String> {
        let (request, AccuracyDrop { live, expected }) = (&self.spec.request, self.fallen?);
        Some(format!(
            "the live accuracy of {} v{} has fallen to {live:.3}; expected is {expected:.3}",
            request.model, request.version
        ))
    }

    /// Returns a replica's spec. Its memory is based on the usage measured in validation, unless the user overrode it.
    pub fn replica(&self) -> WorkloadSpec {
        let replica = self.spec.replica();
        let measured_mib = self.measured_mib.filter(|mib| *mib > 0);
        let requested_mib = self.spec.request.overrides.memory_mib;
        let needed_mib =
            measured_mib.map(|mib| replica_memory_mib(&self.spec.request.framework, mib));
        WorkloadSpec {
            memory_mib: match (requested_mib, needed_mib) {
                (None, Some(needed_mib)) => {
                    Some(replica.memory_mib.unwrap_or(u64::MAX).min(needed_mib))
                }
                _ => replica.memory_mib,
            },
            ..replica
        }
    }

    /// Whether replicas keep ending before they are ready, so that waiting for them is unlikely to help.
    pub fn is_crash_looping(&self) -> bool {
        self.unready_ends >= 2
    }

    pub fn can_scale_to_zero(&self) -> bool {
        self.phase == ReleasePhase::Staged && self.goal == Goal::Staging
    }

    /// Returns when the current phase began.
    pub fn since_us(&self) -> u64 {
        self.steps.last().map_or(0, |step| step.at_us)
    }

    pub fn fail(&mut self, reason: String, at_us: u64) {
        self.failure = Some(reason);
        self.canary_percent = 0;
        self.enter(ReleasePhase::Failed, at_us);
    }

    pub fn requester(&self) -> String {
        let by = || format!("user:{}", self.by);
        self.actor.clone().unwrap_or_else(by)
    }

    /// Whether a rollout to production is in progress, with or without canary traffic.
    pub fn is_rolling_out(&self) -> bool {
        self.goal == Goal::Production
            && matches!(self.phase, ReleasePhase::Promoting | ReleasePhase::Starting)
    }

    /// Returns the tenant of the user who requested the release, unless that is the deployment's tenant, `served_by`.
    pub fn requester_tenant(&self, served_by: &TenantName) -> Option<TenantName> {
        let home = self.actor.as_deref().and_then(tenant_of);
        home.filter(|home| home != served_by)
    }

    pub fn enter(&mut self, phase: ReleasePhase, at_us: u64) {
        self.phase = phase;
        if phase.is_ended() {
            self.rolling_update = None;
        }
        self.steps.push(ReleaseStep {
            phase,
            at_us,
            canary_percent: self.canary_percent,
        });
    }
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ReplicaMoves {
    pub(super) active: BTreeMap<PoolName, ReplicaMove>,
    pub(super) back_off_until_us: BTreeMap<ModelName, u64>,
}

/// Replicas that leave their nodes for a run within its quota.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplicaMove {
    /// The queued run that needs the nodes.
    pub run: RunId,
    pub nodes: Vec<NodeName>,
    /// The replicas that leave, each with its deployment.
    pub replicas: BTreeMap<RunId, ModelName>,
    pub since_us: u64,
}
