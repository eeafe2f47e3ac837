//! Changes to submitted runs and arrays: update, hold and release.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// New settings for a run, or for the runs of an array that have not ended. Omitted fields are unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UpdateRunRequest {
    /// Priority from -100 to 100.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority: Option<i32>,
    /// Name of a priority class, as an alternative to `priority`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class: Option<String>,
    /// Maximum run time of each attempt, measured from its start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_ms: Option<u64>,
    /// Maximum run time of all attempts together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub total_time_limit_ms: Option<u64>,
    /// Whether to check the request without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

/// Request to keep a run, or the runs of an array, from starting.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldRunRequest {
    /// Reason to show with the run, of up to 200 bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Whether to check the request without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

/// Request to remove the hold from a run, or from the runs of an array.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReleaseRunRequest {
    /// Whether to check the request without applying it.
    #[serde(default)]
    pub dry_run: bool,
}

/// The result of an update, a hold or a release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunChangeResponse {
    /// Id of the run or array.
    pub id: String,
    /// Number of runs that changed, or that would change in a dry run.
    pub changed: u64,
    /// Whether the request was only checked.
    pub dry_run: bool,
    /// Effects that the caller may not expect.
    pub warnings: Vec<String>,
}

/// A hold, which keeps a run from starting until it is released.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunHoldView {
    /// User who put the run on hold.
    pub by: String,
    /// Reason that the user gave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// Start of the hold.
    pub at_us: u64,
    /// Lowest role that may release it. `member` means the run's owner.
    pub release_role: String,
}
