//! The triggers that make a schedule start a run: times, changed data, model alerts or a pipeline's success.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Triggers and failure handling of a schedule. Requires at least one of `cron`, `data`, `alerts` and `after_pipeline`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Triggers {
    /// Start at certain times.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cron: Option<CronTrigger>,
    /// Start when data has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<DataTrigger>,
    /// Start when one of these models drifts in production, or its live accuracy falls.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub alerts: Vec<String>,
    /// Name of a pipeline of the same tenant. The schedule starts a run whenever that pipeline succeeds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after_pipeline: Option<String>,
    /// Time zone of `cron`, and of `{date}` and `{time}` in the command, for example `Europe/Berlin`.
    pub time_zone: String,
    /// Behaviour when the previous run is still active.
    #[serde(default)]
    pub overlap: Overlap,
    /// Number of failures in a row after which the schedule pauses itself.
    pub most_failures: u32,
}

/// Times at which a schedule starts its run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CronTrigger {
    /// Minute, hour, day, month and weekday, as in `30 2 * * *`. A field for seconds may come first.
    pub expression: String,
    /// Handling of scheduled times missed while the platform was down.
    #[serde(default)]
    pub missed: Missed,
}

/// Data whose change starts a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DataTrigger {
    /// Absolute path or URL of a file or folder, or `FILE.py:FUNCTION` for a function whose value changes with the data.
    pub address: String,
    /// Interval between checks for changed data. Each check executes as a small run.
    pub every_ms: u64,
}

/// What to do about missed times: `skip` them, run `once` for the latest, or run `all` one after the other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
// Do not add doc comments to the variants: OpenAPI would get separate schemas instead of one enum.
pub enum Missed {
    Skip,
    #[default]
    Once,
    All,
}

/// What to do if the previous run is still active: `refuse` the new run, `queue` it, or `replace` the previous run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
// Do not add doc comments to the variants: OpenAPI would get separate schemas instead of one enum.
pub enum Overlap {
    #[default]
    Refuse,
    Queue,
    Replace,
}
