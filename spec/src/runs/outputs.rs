//! Upload status of the files that a run wrote to its working directory.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Default size limit of the outputs that a node uploads per attempt.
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
    /// Output files, grouped by status.
    pub groups: Vec<OutputGroup>,
    /// Time at which the node deletes the output files that it kept without uploading. Absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_until_us: Option<u64>,
    /// Error from the last request to upload the output files that were left on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl OutputReport {
    /// Returns whether files that exceeded the output size limit are left on the node, to be uploaded on demand.
    pub fn has_files_over_limit(&self) -> bool {
        self.groups
            .iter()
            .any(|group| group.status == OutputStatus::OverLimit)
    }
}

/// Files with the same status.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OutputGroup {
    /// Upload status of the files.
    pub status: OutputStatus,
    /// Number of files. An `ignored` folder counts as one.
    pub count: u64,
    /// Total size in bytes, without `ignored` folders.
    pub size_bytes: u64,
    /// Paths of the largest files, at most 20.
    pub largest: Vec<String>,
    /// Whether `.platformignore` names these files, which were not uploaded.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub excluded: bool,
}

/// Upload status of an output file.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
pub enum OutputStatus {
    /// Stored as an artifact.
    Stored,
    /// Exceeds the size limit for an attempt's outputs, or is `excluded`. Kept on the node and uploaded on demand.
    OverLimit,
    /// Contains a secret of the run, or could not be scanned. Retained on the node and never uploaded.
    Secret,
    /// Could not be read or stored. Retained on the node.
    Failed,
    /// Skipped as a cache, virtual environment or credentials file. Older agents also skip `.platformignore` matches.
    Ignored,
    /// Skipped as a link or special file.
    NotAFile,
    /// Discarded because of `--no-keep`.
    Discarded,
    /// Listed in `--keep` but not found.
    Missing,
}
