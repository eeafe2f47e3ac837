//! API types for exporting past runs as input to a scheduling simulation.

use crate::http::RunSpec;
use platform_spec::AllocationPeriod;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of run history for simulating a period. Excludes runs that ended before the period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HistoryPage {
    /// Runs, oldest first.
    pub runs: Vec<HistoryRun>,
    /// Arrays to which these runs belong.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub arrays: Vec<HistoryArray>,
    /// Id of the last run of this page. Pass it as `after` for the next page. Absent on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// A run in the history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "HistoryRun")]
pub struct HistoryRun {
    /// Id of the run, for example `run-17`.
    pub id: String,
    /// Run specification, without command and environment.
    pub spec: RunSpec,
    /// Tenant that is charged.
    pub tenant: String,
    /// User who submitted it.
    pub user: String,
    /// Submission time.
    pub submitted_us: u64,
    /// Id of the run's array, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Intervals during which the run held devices, oldest first.
    pub spells: Vec<AllocationPeriod>,
    /// `succeeded`, `failed` or `cancelled`. Absent until the run ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// End time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// GPU time in the period, in microseconds.
    pub gpu_us: u64,
    /// Cost in the period, in millionths of the currency.
    pub cost_micro: u64,
}
platform_spec::serialize_both_names!(HistoryRun: spells as "allocations");

/// An array in the history.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "HistoryArray")]
pub struct HistoryArray {
    /// Id of the array, for example `array-17`.
    pub id: String,
    /// Tenant that is charged.
    pub tenant: String,
    /// User who submitted it.
    pub user: String,
    /// Number of runs.
    pub size: u32,
    /// Maximum number of runs queued or running at once. Absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub most_alive: Option<u32>,
}
platform_spec::serialize_both_names!(HistoryArray: most_alive as "max_concurrent");
