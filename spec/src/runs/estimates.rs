//! Why a run waits and when it is expected to start: shared by `runs explain` and the dry run of a submit.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Why a run is queued, when it is expected to start, and which changes would start it now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OutlookView")]
#[serde(remote = "StartEstimate")]
pub struct StartEstimate {
    /// Position of the run in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// Some of the runs that hold the required resources, earliest end first.
    #[serde(default)]
    pub holders: Vec<BlockingRun>,
    /// Number of further runs that hold the required resources but are not listed in `holders`.
    #[serde(default)]
    pub more_holders: u64,
    /// Runs that this run will preempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives_way: Option<PlannedPreemption>,
    /// Expected start time. Absent if there is too little data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<StartInterval>,
    /// Whether the run starts in the next scheduling pass.
    #[serde(default)]
    pub starts_now: bool,
    /// Changes that would start the run now, smallest first.
    #[serde(default)]
    pub changes: Vec<Change>,
}
crate::serialize_both_names!(StartEstimate: gives_way as "preempts");

/// Position of a run in its tenant's queue, and of that tenant in the pool's scheduling order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PositionView")]
#[serde(remote = "Position")]
pub struct Position {
    /// Number of the tenant's runs ahead of this one.
    pub ahead: u64,
    /// Number of the tenant's queued runs in the pool, including this one.
    pub waiting: u64,
    /// Position of the tenant among those with queued runs, starting at 1.
    pub turn: u64,
    /// Number of tenants with waiting runs in the pool.
    pub turns: u64,
    /// Why another tenant is scheduled before the run's tenant. Absent if the run's tenant is first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}
crate::serialize_both_names!(Position: turn as "tenant_position", turns as "waiting_tenants");

/// A run that holds devices needed by a queued run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HolderView")]
pub struct BlockingRun {
    /// Id of the run.
    pub run: String,
    /// Tenant of the run.
    pub tenant: String,
    /// Allocated GPUs, in thousandths.
    pub held_milli: u64,
    /// Whether the run is stopping.
    #[serde(default)]
    pub stopping: bool,
    /// Time at which the run reaches its time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
    /// Time limit of a run that has not started yet. If this and `until_us` are absent, the run has no time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_us: Option<u64>,
}

/// Runs that a queued run will preempt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GivesWayView")]
pub struct PlannedPreemption {
    /// Ids of the runs.
    pub runs: Vec<String>,
    /// Earliest time at which the runs can be preempted.
    pub at_us: u64,
}

/// A change to a request that would start the run now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangeView")]
#[serde(remote = "Change")]
pub struct Change {
    /// Flags of `platform run`, for example `--gpus 3`.
    pub flags: String,
    /// Description of the change.
    pub words: String,
    /// Ids of the runs that the changed request would preempt. Empty if it fits on free capacity.
    #[serde(default)]
    pub gives_way: Vec<String>,
}
crate::serialize_both_names!(Change: words as "description", gives_way as "preempts");

/// Estimated start time of a run, as an 80 % prediction interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StartView")]
pub struct StartInterval {
    /// Start time if the runs ahead take the 10th percentile duration of similar runs.
    pub earliest_us: u64,
    /// Start time if the runs ahead take the 90th percentile duration, capped by their time limits.
    pub latest_us: u64,
}

impl StartInterval {
    /// Returns whether `start_us` lies within the interval.
    pub fn contains(&self, start_us: u64) -> bool {
        (self.earliest_us..=self.latest_us).contains(&start_us)
    }
}
