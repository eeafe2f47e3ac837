//! Output files, their artifact names, and per-status summaries.

use agent_host::tree::Stamp;
use platform_spec::outputs::{OutputGroup, OutputStatus};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::ffi::OsString;
use std::path::Path;

const MAX_PATHS_PER_STATUS: usize = 20;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Output {
    /// Relative to the working directory. A folder ends with `/`.
    pub(super) path: OsString,
    pub(super) stamp: Stamp,
    pub(super) status: OutputStatus,
    /// Whether the output size limit ignores this file: it is listed in `--keep`, or was uploaded during the run.
    pub(super) is_exempt: bool,
    /// Whether `.platformignore` names the file or one of its folders.
    #[serde(default)]
    pub(super) is_excluded: bool,
    /// Hash of the file's content. Set once the coordinator has that content.
    pub(super) sha256: Option<String>,
}

impl Output {
    pub(super) fn new(path: impl Into<OsString>, status: OutputStatus) -> Self {
        Self {
            path: path.into(),
            stamp: Stamp::default(),
            status,
            is_exempt: false,
            is_excluded: false,
            sha256: None,
        }
    }

    pub(super) fn name(&self) -> String {
        artifact_name(Path::new(&self.path))
    }

    /// Whether the file stays on the node instead of being uploaded.
    pub(super) fn is_retained(&self) -> bool {
        matches!(
            self.status,
            OutputStatus::OverLimit | OutputStatus::Secret | OutputStatus::Failed
        )
    }
}

/// Percent-encodes the characters that are invalid in an artifact path.
pub(super) fn artifact_name(path: &Path) -> String {
    let mut name = String::new();
    for chunk in path.as_os_str().as_encoded_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() || character == '\\' || character == ':' && name.len() == 1
            {
                true => name += &format!("%{:02X}", u32::from(character)),
                false => name.push(character),
            }
        }
        name.extend(chunk.invalid().iter().map(|byte| format!("%{byte:02X}")));
    }
    name
}

pub(super) fn groups(files: &[Output]) -> Vec<OutputGroup> {
    let mut files: Vec<&Output> = files.iter().collect();
    let is_excluded = |file: &Output| file.is_excluded && file.is_retained();
    files.sort_by_key(|file| {
        (
            file.status,
            is_excluded(file),
            Reverse(file.stamp.size_bytes),
            &file.path,
        )
    });
    let group = |files: &[&Output]| OutputGroup {
        status: files[0].status,
        excluded: is_excluded(files[0]),
        count: files.len() as u64,
        size_bytes: files
            .iter()
            .map(|file| file.stamp.size_bytes)
            .fold(0, u64::saturating_add),
        largest: files
            .iter()
            .take(MAX_PATHS_PER_STATUS)
            .map(|file| file.name())
            .collect(),
    };
    files
        .chunk_by(|one, other| one.status == other.status && is_excluded(one) == is_excluded(other))
        .map(group)
        .collect()
}
