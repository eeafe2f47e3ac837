//! Runs of a period, for simulations.

use crate::http::RunSpec;
use platform_spec::AllocationPeriod;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A page of the runs of a period, for a simulation of it. The runs had not ended when the period began.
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

/// A run of a period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "HistoryRun")]
pub struct HistoryRun {
    /// Id of the run, for example `run-17`.
    pub id: String,
    /// Its specification, without command and environment.
    pub spec: RunSpec,
    /// Tenant that is charged.
    pub tenant: String,
    /// User who submitted it.
    pub user: String,
    /// When it was submitted.
    pub submitted_us: u64,
    /// Id of its array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub array: Option<String>,
    /// Times in which it held devices, oldest first.
    pub spells: Vec<AllocationPeriod>,
    /// `succeeded`, `failed` or `cancelled`. Absent: it has not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<String>,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// GPU time in the period, in microseconds.
    pub gpu_us: u64,
    /// Cost in the period, in millionths of the currency.
    pub cost_micro: u64,
}
platform_spec::serialize_both_names!(HistoryRun: spells as "allocations");

/// An array of a period.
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
    /// Highest number of runs of the array that may be queued or running at once. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub most_alive: Option<u32>,
}
platform_spec::serialize_both_names!(HistoryArray: most_alive as "max_concurrent");
