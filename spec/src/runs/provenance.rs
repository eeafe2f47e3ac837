//! Records for reproducing a run and diagnosing its failure.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The state of the git checkout from which a run was started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct GitRevision {
    /// Hash of `HEAD`.
    pub commit: String,
    /// Branch. Absent: `HEAD` was detached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub branch: Option<String>,
    /// URL of the remote, without credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remote: Option<String>,
    /// Whether there were uncommitted changes or untracked files.
    pub dirty: bool,
}

/// The code and the packages of a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Provenance {
    /// The git checkout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub git: Option<GitRevision>,
    /// Version of each installed Python package.
    pub packages: BTreeMap<String, String>,
    /// The packages that the node installed from an index, as `name==version`.
    pub pins: Vec<String>,
}

/// The error of one rank of a distributed run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RankFailure {
    /// Number of the attempt.
    pub attempt: u32,
    /// Index of the node within the run.
    pub member: u32,
    /// Rank of the process, if known.
    pub rank: Option<u32>,
    /// When the rank failed, by the node's clock.
    pub at_us: u64,
    /// End of the traceback, or how the process ended.
    pub message: String,
    /// Whether this error is only a consequence of another rank dying or timing out.
    pub secondary: bool,
}
