//! Why a run waits and when it is expected to start: shared by `runs explain` and the dry run of a submit.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a waiting run waits for, when it is expected to start, and what would make it start now.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "OutlookView")]
#[serde(remote = "StartEstimate")]
pub struct StartEstimate {
    /// Its position in the queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub position: Option<Position>,
    /// Some of the runs that hold what it needs, first those that end first.
    #[serde(default)]
    pub holders: Vec<BlockingRun>,
    /// Number of further runs that hold what it needs.
    #[serde(default)]
    pub more_holders: u64,
    /// Runs that will be stopped for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives_way: Option<PlannedPreemption>,
    /// When it is expected to start. Absent: not enough is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start: Option<StartInterval>,
    /// Whether the scheduler starts it next.
    #[serde(default)]
    pub starts_now: bool,
    /// Changes that would start it now, smallest first.
    #[serde(default)]
    pub changes: Vec<Change>,
}
crate::serialize_both_names!(StartEstimate: gives_way as "preempts");

/// Position of a run: the order of the tenants in the pool, and its place among the runs of its tenant.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "PositionView")]
pub struct Position {
    /// Number of its tenant's runs ahead of it.
    pub ahead: u64,
    /// Number of its tenant's runs that wait in the pool, with this one.
    pub waiting: u64,
    /// Position of its tenant among the tenants with waiting runs, from 1.
    pub turn: u64,
    /// Number of tenants with waiting runs in the pool.
    pub turns: u64,
    /// Why the tenant before goes first. Absent if its own tenant is first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// A run that holds devices for which another one waits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HolderView")]
pub struct BlockingRun {
    /// Id of the run.
    pub run: String,
    /// Tenant of the run.
    pub tenant: String,
    /// GPUs that it holds, in thousandths.
    pub held_milli: u64,
    /// Whether it was told to stop.
    #[serde(default)]
    pub stopping: bool,
    /// When its time limit ends it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
    /// Its time limit, if it has not started yet. Without `limit_us` and `until_us` it has no time limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_us: Option<u64>,
}

/// Runs that will be stopped for a waiting one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "GivesWayView")]
pub struct PlannedPreemption {
    /// Ids of the runs.
    pub runs: Vec<String>,
    /// When they may be stopped at the earliest.
    pub at_us: u64,
}

/// A change to a request that would start the run now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChangeView")]
#[serde(remote = "Change")]
pub struct Change {
    /// Flags of `platform run`, for example `--gpus 3`.
    pub flags: String,
    /// What the change means.
    pub words: String,
    /// Ids of the runs that would be stopped for it. Empty: there is room.
    #[serde(default)]
    pub gives_way: Vec<String>,
}
crate::serialize_both_names!(Change: gives_way as "preempts");

/// Estimated start of a run. Four of five runs are expected to start within the interval.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "StartView")]
pub struct StartInterval {
    /// Start if the runs before it end early: one in ten similar runs took no longer.
    pub earliest_us: u64,
    /// Start if the runs before it end late: nine in ten similar runs took no longer, or their time limits end them.
    pub latest_us: u64,
}

impl StartInterval {
    /// Whether a start at this time is as estimated.
    pub fn contains(&self, start_us: u64) -> bool {
        (self.earliest_us..=self.latest_us).contains(&start_us)
    }
}
