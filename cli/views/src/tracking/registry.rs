//! Renders model imports and differences between model versions.

use cli_output::Paint;
use cli_output::amounts::{bytes, count};
use cli_output::tables::{pairs, plain, side_by_side};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;

/// Result of a model import or of its dry run.
#[derive(Debug, Serialize)]
pub struct ImportSummary {
    pub model: String,
    /// Registered version, or `None` if nothing was registered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    pub framework: String,
    /// Explanation of how the model's framework was detected.
    pub reason: String,
    /// Model class, if the files specify it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
    /// Packages required to load the model.
    pub requirements: Vec<String>,
    pub files: usize,
    pub size_bytes: u64,
    /// Other possible models that were found but not imported.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub others: Vec<String>,
    /// Python modules that the model needs, but that no known package or local file provides.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unknown_modules: Vec<String>,
}

/// Differences between two versions of a model.
#[derive(Debug, PartialEq, Serialize)]
pub struct ModelDiff {
    pub model: String,
    pub versions: [u64; 2],
    /// Total file size of each version.
    pub size_bytes: [u64; 2],
    /// Manifest fields that differ, by full path. A missing value is null.
    pub fields: BTreeMap<String, [Value; 2]>,
    /// Files whose contents differ, with their size in each version.
    pub files: BTreeMap<String, [Option<u64>; 2]>,
}

/// Renders `platform models import`.
pub fn imported(summary: &ImportSummary) -> String {
    let files = count(summary.files as u64, "file", "files");
    let requirements: Vec<String> = summary
        .requirements
        .iter()
        .map(|line| plain(line))
        .collect();
    let others: Vec<String> = summary.others.iter().map(|other| plain(other)).collect();
    let version = summary.version.map(|version| format!(" version {version}"));
    let unknown = match summary.unknown_modules.as_slice() {
        [] => String::new(),
        modules => format!(
            "{}: copy these modules into the model folder, or list their packages in its requirements.txt",
            plain(&modules.join(", "))
        ),
    };
    pairs(&[
        (
            "model",
            format!("{}{}", summary.model, version.unwrap_or_default()),
        ),
        (
            "framework",
            format!("{}: {}", plain(&summary.framework), plain(&summary.reason)),
        ),
        (
            "class",
            summary.class.as_deref().map(plain).unwrap_or_default(),
        ),
        ("requires", requirements.join(", ")),
        ("unresolved", unknown),
        ("size", format!("{}, {files}", bytes(summary.size_bytes))),
        ("also found", others.join("\n")),
    ])
}

/// Renders `platform models diff`.
pub fn differences(differences: &ModelDiff, paint: Paint) -> String {
    let [first, second] = differences.versions;
    if differences.fields.is_empty() && differences.files.is_empty() {
        return format!(
            "versions {first} and {second} of {} are the same\n",
            plain(&differences.model)
        );
    }
    let headings = [first, second].map(|version| format!("version {version}"));
    let row = |name: &str, [first, second]: [String; 2]| vec![plain(name), first, second];
    let fields = differences
        .fields
        .iter()
        .map(|(name, values)| row(name, values.each_ref().map(format_value)));
    let files = differences.files.iter().map(|(path, sizes)| {
        let mut sizes = sizes.map(|size| size.map(bytes).unwrap_or_default());
        if sizes[0] == sizes[1] {
            sizes[1].push_str(", contents differ");
        }
        row(path, sizes)
    });
    let size = row("size", differences.size_bytes.map(bytes));
    let rows = fields.chain([size]).chain(files).collect();
    side_by_side(&["", &headings[0], &headings[1]], rows, paint)
}

fn format_value(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => plain(text),
        other => plain(&other.to_string()),
    }
}
