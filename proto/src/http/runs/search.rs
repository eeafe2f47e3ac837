//! Searches and counts over all runs, so that no client draws conclusions from one page.

use crate::http::{RunView, TrackedRun};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A search over submitted runs and runs that were tracked elsewhere.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RunSearchRequest {
    /// Filter, as for `GET /v1/tracking`. Further fields are `state`, `gpus`, `cost`, `duration` (in seconds) and
    /// `created` (in milliseconds). `name` matches the submitted name or the one that the script has set.
    #[serde(rename = "where")]
    pub filter: Option<String>,
    /// Only runs whose name contains this text, in any case. Four or more characters also match either end of an id.
    pub text: Option<String>,
    /// Field to sort by: `cost`, or `metrics.accuracy desc`. Absent: newest first.
    pub sort: Option<String>,
    /// Only runs of this array.
    pub array: Option<String>,
    /// Only runs with these ids, at most 1000.
    pub runs: Option<Vec<String>>,
    /// Maximum number of runs to return, from 1 to 1000. Absent: 50.
    pub limit: Option<usize>,
}

/// The first matches of a search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunMatches {
    /// Matches, in the requested order.
    pub runs: Vec<RunMatch>,
    /// Number of all matches.
    pub total: u64,
}

/// A run that matches a search.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RunMatch {
    /// The submitted run. Absent: it is nested, or was tracked outside the platform.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<RunView>,
    /// Its parameters, metrics and tags. Absent: it has recorded nothing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tracked: Option<TrackedRun>,
}

/// The waiting runs that the caller may see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueueSummary {
    /// Number of runs in the state `queued`.
    pub queued: u64,
    /// Number of runs in the state `held`, which wait for other runs.
    pub held: u64,
    /// The first 50: queued runs before held ones, each oldest first.
    pub runs: Vec<QueuedRun>,
}

/// A waiting run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QueuedRun {
    /// The run.
    pub run: RunView,
    /// Why it waits, in one sentence.
    pub summary: String,
    /// Details, for example `3 of 4 nodes: model mismatch`.
    pub reasons: Vec<String>,
}
