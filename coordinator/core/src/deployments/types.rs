//! Deployments: the versions of a registered model that are served, and how far each is on its way.

use coordinator_admission::releases::{Goal, ReleaseSpec, replica_memory_mib};
use platform_spec::{ModelName, RunId, TenantName, UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Parts of the traffic that a new version is given one after the other, in percent, before it has all.
pub const CANARY_WEIGHTS_PERCENT: [u32; 2] = [10, 50];

/// A model that is served, or was.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Deployment {
    /// Its model.
    pub model: ModelName,
    /// Who serves it, and pays.
    pub tenant: TenantName,
    /// The version that `/NAME` leads to.
    pub production: Option<u64>,
    /// The one that it led to before.
    pub previous: Option<u64>,
    /// By version of the model.
    pub releases: BTreeMap<u64, Release>,
}

/// One version on its way to being served.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Release {
    /// What it is served with; never changes.
    pub spec: Arc<ReleaseSpec>,
    /// How far it is to go.
    pub goal: Goal,
    /// Where it is.
    pub phase: ReleasePhase,
    /// Part of the requests for `/NAME` that it has while it is on trial, in percent.
    pub canary_percent: u32,
    /// While it is staged: part of the requests for `/NAME` of which it is sent a copy, in percent.
    pub shadow_percent: u32,
    /// It stays where it is until somebody lets it go on.
    pub is_paused: bool,
    /// It was in production before: it takes all requests as soon as it is ready.
    pub is_rollback: bool,
    /// How many replicas there are to be.
    pub replicas: u32,
    /// How many somebody asked for: by itself it never has fewer, unless it sleeps.
    pub least_replicas: u32,
    /// The run that tried it.
    pub validation: Option<RunId>,
    /// Runs that serve it, and have not ended.
    pub runs: BTreeSet<RunId>,
    /// Replicas in a row that ended without having been ready.
    pub unready_ends: u32,
    /// Who asked for it.
    pub by: UserName,
    /// The same as the actor of the entry; absent from before actors named their tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub actor: Option<String>,
    /// The phases that it was in, first to last.
    pub steps: Vec<ReleaseStep>,
    /// A second person's word, where one is needed.
    pub approval: Option<Approval>,
    /// Why it failed.
    pub failure: Option<String>,
    /// Columns of what it is asked, or answers, that have moved away from its training.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub drifted: BTreeSet<String>,
    /// Present while it answers labelled rows worse than expected.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fallen: Option<AccuracyDrop>,
    /// Memory that one replica held while it was tried, MiB; 0: nobody could measure it. Absent: nobody has said yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured_mib: Option<u64>,
}

/// A live accuracy that is below what is expected.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct AccuracyDrop {
    /// Accuracy on the labelled rows, when the fall was found.
    pub live: f64,
    /// Accuracy that is expected.
    pub expected: f64,
}

/// Where a release is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleasePhase {
    /// A second person has to agree.
    AwaitingApproval,
    /// A run builds its environment and tries it.
    Validating,
    /// Its replicas start.
    Starting,
    /// It answers as `/NAME/vN`.
    Staged,
    /// It has a part of the requests for `/NAME`.
    Promoting,
    /// It has all of them.
    Serving,
    /// Its replicas finish what they have begun.
    Retiring,
    /// Nothing of it is left.
    Retired,
    /// It did not get where it was to go, and nothing of it is left, or soon will be.
    Failed,
}

impl ReleasePhase {
    /// In one word, or two.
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

    /// Whether replicas are to be there.
    pub fn needs_replicas(self) -> bool {
        matches!(
            self,
            Self::Starting | Self::Staged | Self::Promoting | Self::Serving
        )
    }

    /// Whether it goes nowhere any more.
    pub fn is_ended(self) -> bool {
        matches!(self, Self::Retiring | Self::Retired | Self::Failed)
    }
}

/// When a release entered a phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseStep {
    /// Which.
    pub phase: ReleasePhase,
    /// When.
    pub at_us: u64,
    /// With so much of the requests, while it is on trial.
    pub canary_percent: u32,
}

/// A second person's word on a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    /// Why one is needed.
    pub needed_for: Vec<String>,
    /// BLAKE3 of what is to be agreed to, hex: a word on anything else does not count.
    pub digest: String,
    /// Until when it may be given.
    pub expires_us: u64,
    /// Who gave it, when, and what it was.
    pub consent: Option<ApprovalDecision>,
}

/// What a second person said.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalDecision {
    /// Who.
    pub by: UserName,
    /// When.
    pub at_us: u64,
    /// Whether they agree.
    pub agrees: bool,
    /// Why.
    pub reason: Option<String>,
}

impl Deployment {
    /// A model of which nothing is served yet.
    pub fn new(model: ModelName, tenant: TenantName) -> Self {
        Self {
            model,
            tenant,
            production: None,
            previous: None,
            releases: BTreeMap::new(),
        }
    }

    /// Part of the requests for `/NAME` that a version is given, in percent.
    pub fn weight_percent(&self, version: u64) -> u32 {
        let canary_weight = |release: &Release| match release.phase {
            ReleasePhase::Promoting => release.canary_percent,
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
    /// The alert for its drift, if it has any.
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

    /// The alert for its live accuracy, if that has fallen.
    pub fn accuracy_alert(&self) -> Option<String> {
        let (request, AccuracyDrop { live, expected }) = (&self.spec.request, self.fallen?);
        Some(format!(
            "the live accuracy of {} v{} has fallen to {live:.3}; expected is {expected:.3}",
            request.model, request.version
        ))
    }

    /// One replica, with the memory that the model needs where that was measured and nobody asked for another.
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

    /// Whether it may do without any replica while nobody asks.
    pub fn can_scale_to_zero(&self) -> bool {
        self.phase == ReleasePhase::Staged && self.goal == Goal::Staging
    }

    /// Since when it has been where it is.
    pub fn since_us(&self) -> u64 {
        self.steps.last().map_or(0, |step| step.at_us)
    }
}
