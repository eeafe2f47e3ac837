//! The deployments of a simulation, and the stages in which their recovery is checked.

use coordinator_core::commands::Command;
use platform_spec::{ModelName, TenantName};
use std::collections::{BTreeMap, VecDeque};

/// Name of a sweep's trials, which run until they are stopped.
pub const SWEEP_NAME: &str = "sweep";
/// A cost tag that the policy may require after the first releases were admitted without it.
pub const LATE_TAG: &str = "project";

/// What follows the faults. Sweeps, workspaces, spent budgets and the policy stay as they are until `CleanUp`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Stage {
    /// Machines and network work again. Drains, device faults and quotas remain.
    #[default]
    Healed,
    /// Replicas have crashed or hung once more, now that everything else is in their way.
    ReplicasFailed,
    /// Nodes are back in service, quotas cover production, and no budget is set to stop it.
    CapacityRestored,
    /// Each owner has begun a rollout, a rollback or a restart, or has had a node drained.
    Updated,
    /// A tenant has been given the quota that was left, and has submitted a run within it.
    QuotaClaimed,
    /// Users stop all endless work and lift all limits, so that every run can end.
    CleanUp,
}

/// How the replicas of a version behave.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quality {
    Good,
    FailsCanary,
    CrashesAtStart,
    NeverReady,
}

/// A model or service that a simulated team deploys.
pub struct App {
    pub model: ModelName,
    pub tenant: TenantName,
    /// A service has a start timeout, and a model has a validation run.
    pub is_service: bool,
    pub replicas: u32,
    pub gpus: u32,
    /// Quality of each version, from version 1.
    pub versions: Vec<Quality>,
}

#[derive(Default)]
pub struct Serving {
    pub stage: Stage,
    pub apps: Vec<App>,
    /// Commands that set the cluster up. Each is sent when the previous one has been applied.
    pub setup: VecDeque<Command>,
    /// Label of each owner's call, under which it is counted once it is accepted.
    pub call_kinds: BTreeMap<usize, &'static str>,
    pub sweeps: u32,
    /// Consecutive checks in which the current stage had nothing left to wait for.
    pub settled_checks: u32,
}

impl Serving {
    pub fn quality(&self, model: &str, version: u64) -> Quality {
        let app = self.apps.iter().find(|app| app.model.as_str() == model);
        app.map_or(Quality::Good, |app| app.versions[version as usize - 1])
    }
}
