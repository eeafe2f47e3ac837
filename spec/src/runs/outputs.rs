//! What became of the files that a run wrote into its working directory.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Limit of the outputs that a node uploads for an attempt, unless the policy sets another.
pub const DEFAULT_LIMIT_BYTES: u64 = 1 << 30;

/// The outputs of one attempt on one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct OutputReport {
    /// Number of the attempt.
    pub attempt: u32,
    /// Index of the node within the run.
    pub member: u32,
    /// Name of the node.
    pub node: String,
    /// The files, grouped by what became of them.
    pub groups: Vec<OutputGroup>,
    /// When the node deletes the files that it holds. Absent: it holds none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_us: Option<u64>,
    /// Why the node could not upload the held files on request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl OutputReport {
    /// Whether files were left on the node that it uploads on request.
    pub fn has_files_over_limit(&self) -> bool {
        self.groups
            .iter()
            .any(|group| group.status == OutputStatus::OverLimit)
    }
}

/// Files with the same status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OutputGroup {
    /// What became of them.
    pub status: OutputStatus,
    /// Number of files. An excluded folder counts as one.
    pub count: u64,
    /// Total size in bytes, without excluded folders.
    pub size_bytes: u64,
    /// Paths of the largest, at most 20.
    pub largest: Vec<String>,
}

/// What became of an output.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum OutputStatus {
    /// It is an artifact.
    Stored,
    /// It exceeds the limit. The node holds it, and uploads it on request.
    OverLimit,
    /// It contains a secret of the run, or could not be checked for one. The node holds it, and never uploads it.
    Secret,
    /// It could not be read or stored. The node holds it.
    Failed,
    /// It is a cache, a virtual environment or a credentials file, or `.platformignore` names it.
    Ignored,
    /// It is a link or a special file.
    NotAFile,
    /// The run has `--no-keep`.
    Discarded,
    /// `--keep` names it, but it does not exist.
    Missing,
}
