//! Tracked runs, their metrics and files, and registered models.

use platform_spec::checkpoints::{CheckpointView, ResumeView};
use platform_spec::outputs::OutputReport;
use platform_spec::provenance::{Provenance, RankFailure};
use platform_spec::tracking::{Artifact, ModelVersion, Point, Progress};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The newest value of a metric.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MetricLatest {
    /// Step at which it was logged.
    pub step: i64,
    /// Value. `NaN`, `Infinity` and `-Infinity` are strings.
    #[serde(with = "platform_spec::number")]
    #[schemars(schema_with = "platform_spec::number::schema")]
    pub value: f64,
    /// Number of values that were logged.
    pub count: u64,
}

/// What was stored of a journal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct JournalAnswer {
    /// Highest sequence number of this writer that is stored.
    pub watermark: u64,
    /// Results of single records, where there is something to report.
    pub results: Vec<RecordResult>,
}

/// Result of one record of a journal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RecordResult {
    /// Sequence number of the record.
    pub sequence: u64,
    /// Name of the registered model.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Version that the model got.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    /// Why the record was refused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// A page of tracked runs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrackedList {
    /// Runs without artifacts and models, and without parameters and metrics unless `details` asks for them.
    pub runs: Vec<TrackedRun>,
    /// Place of the next page, for `after`. Absent: this is the last one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// What a program has recorded with the SDK, on the platform or elsewhere.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TrackedRun {
    /// Id: `run-17`, or the id that the SDK made outside the platform.
    pub run: String,
    /// Name of the run.
    pub name: String,
    /// Id of the run in which it is nested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// `running`, `finished`, `failed` or `unknown` (the SDK has recorded no start). Clients of MLflow also set
    /// `scheduled` and `killed`.
    pub status: String,
    /// User who recorded it.
    pub user: String,
    /// Whether it is hidden from the other users of its tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// When it started.
    pub started_us: u64,
    /// When it ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Traceback, if it has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// Tags, by key.
    pub tags: BTreeMap<String, String>,
    /// Parameters, by name.
    pub params: BTreeMap<String, serde_json::Value>,
    /// Newest value of each metric.
    pub metrics: BTreeMap<String, MetricLatest>,
    /// Files, by path.
    pub artifacts: Vec<Artifact>,
    /// Versions of models that it has registered.
    pub models: Vec<ModelVersion>,
    /// Progress that it has reported last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<Progress>,
    /// Retained checkpoints, newest first. Lists leave out this field and the following ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checkpoints: Vec<CheckpointView>,
    /// What each later attempt started from.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub resumes: Vec<ResumeView>,
    /// What became of the files that it wrote, for each attempt and node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outputs: Vec<OutputReport>,
    /// Its git revision and packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provenance: Option<Provenance>,
    /// The first error among the ranks, in the last attempt that had one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_failure: Option<RankFailure>,
}

/// Who may read a run that was tracked outside the platform.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VisibilityRequest {
    /// True: only its owner and platform administrators. False: its tenant too.
    pub private: bool,
}

/// The result of a change of visibility.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct VisibilityChanged {
    /// Ids of the run and of the runs nested in it.
    pub runs: Vec<String>,
    /// Whether they are private now.
    pub private: bool,
}

/// Values of a metric.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MetricSeries {
    /// Name of the metric.
    pub key: String,
    /// Number of stored values. `points` has fewer if the series was thinned out.
    pub count: u64,
    /// Values, in the order in which they were logged.
    pub points: Vec<Point>,
}

/// The registered models.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ModelList {
    /// Models, by name.
    pub models: Vec<ModelView>,
}

/// A registered model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ModelView {
    /// Name of the model.
    pub name: String,
    /// Tenant that has registered it first. Only its members can add versions. Empty: not known.
    #[serde(default)]
    pub tenant: String,
    /// Versions, oldest first.
    pub versions: Vec<ModelVersion>,
    /// Whether manifests and files are left out because the model belongs to another tenant.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub contents_hidden: bool,
}

/// Outputs that are still on their nodes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HeldOutputs {
    /// Those that their nodes are uploading now.
    pub uploading: Vec<OutputReport>,
    /// Those that cannot be uploaded, each with its `error`.
    pub unavailable: Vec<OutputReport>,
}
