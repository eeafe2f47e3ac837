//! Server-side search and counts over all runs, since a client only sees one page at a time.

use crate::http::{RunView, TrackedRun};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A search over submitted runs and runs that the SDK tracked outside the platform.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunSearchRequest {
    /// Filter, as for `GET /v1/tracking`. Further fields are `state`, `gpus`, `cost`, `duration` (in seconds) and
    /// `created` (in milliseconds). `name` matches the submitted name or the one that the script has set.
    #[serde(rename = "where")]
    pub filter: Option<String>,
    /// Case-insensitive substring of the run name. Four or more characters also match an id's prefix or suffix.
    pub text: Option<String>,
    /// Sort field, for example `cost` or `metrics.accuracy desc`. Defaults to newest first.
    pub sort: Option<String>,
    /// Only runs of this array.
    pub array: Option<String>,
    /// Only runs with these ids, at most 1000.
    pub runs: Option<Vec<String>>,
    /// Maximum number of runs to return, from 1 to 1000. Defaults to 50.
    pub limit: Option<usize>,
}

/// The first matches of a search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunMatches {
    /// Matches, in the requested order.
    pub runs: Vec<RunMatch>,
    /// Total number of matches.
    pub total: u64,
}

/// A run that matches a search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunMatch {
    /// The submitted run. Absent for nested runs and runs tracked outside the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
    /// The run's parameters, metrics and tags, if it recorded any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracked: Option<TrackedRun>,
}

/// The waiting runs that the caller may see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueSummary {
    /// Number of runs in the state `queued`.
    pub queued: u64,
    /// Number of runs in the state `held`: not in the queue yet, because they wait for other runs.
    pub held: u64,
    /// The first 50 waiting runs: state `queued` before `held`, then oldest first.
    pub runs: Vec<QueuedRun>,
}

/// A waiting run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueuedRun {
    /// The run.
    pub run: RunView,
    /// One-sentence reason why the run is waiting.
    pub summary: String,
    /// Details, for example `3 of 4 nodes: model mismatch`.
    pub reasons: Vec<String>,
}
