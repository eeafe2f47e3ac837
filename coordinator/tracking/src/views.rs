//! Plain data types returned by queries. The coordinator's API converts them to its response types.

use platform_spec::tracking::{Artifact, ModelVersion, Point, Progress};
use std::collections::BTreeMap;

/// The identity under which records are written.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Author {
    pub user: String,
    /// The run's tenant, which becomes the owner of any new model name that the run registers.
    pub tenant: String,
}

/// A request for a new model version number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    pub model: String,
    /// User and tenant registering the version.
    pub author: Author,
    pub run: String,
    /// Latest version in the database, or 0 if there is none.
    pub last_known: u64,
    /// Idempotency key, stable across retries of the same record.
    pub key: String,
}

/// Restrictions on records from an attempt that has ended. The default imposes none.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AttemptFence {
    /// When the attempt lost its devices, by its node's clock. Later records are rejected.
    pub until_us: Option<u64>,
    /// Whether a newer attempt has started. If so, the ended attempt cannot overwrite the newer attempt's values.
    pub is_superseded: bool,
}

/// The result of [`crate::Tracking::append_journal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendResult {
    /// Highest journal sequence number durably stored for the process that wrote these records.
    pub watermark: u64,
    /// One JSON object per record that has a result, in sequence order. A resent record gets the same result.
    /// Examples: `{"sequence":5,"model":"digits","version":2}` and `{"sequence":6,"error":"..."}`.
    pub results: Vec<String>,
}

/// A run, without its metrics, parameters, artifacts and models.
#[derive(Debug, Clone, PartialEq)]
pub struct RunSummary {
    /// Run id: `run-17`, or an SDK-generated id for a run outside the platform.
    pub run: String,
    /// Display name. Empty until an SDK opens the run.
    pub name: String,
    pub parent: Option<String>,
    /// `running`, `finished`, `failed`, or `unknown` until an SDK opens the run.
    pub status: String,
    /// User who wrote the run's first record.
    pub user: String,
    /// Tenant of the run or, for a run outside the platform, of its user. Empty if recorded by an older version.
    pub tenant: String,
    /// Start time in microseconds since the Unix epoch, or 0 until an SDK opens the run.
    pub started_us: u64,
    pub ended_us: Option<u64>,
    /// Traceback, if the run ended with an exception.
    pub error: Option<String>,
    /// JSON object from the SDK that describes the script, host, and Python and SDK versions.
    pub context: serde_json::Value,
    pub tags: BTreeMap<String, String>,
    pub progress: Option<Progress>,
    /// Experiment id, or empty if there is none.
    pub experiment: String,
    /// Whether the run is soft-deleted. Deleted runs are only listed on request.
    pub is_deleted: bool,
    /// Whether the deleted run has lost its content and cannot be restored.
    pub is_erased: bool,
    /// Whether the run's tenant may read it. Applies only to runs outside the platform.
    pub is_shared: bool,
    /// The submitted run as stored in the archive, if it is there.
    pub archived: Option<String>,
}

/// All tracked data of a run except its metric history.
#[derive(Debug, Clone, PartialEq)]
pub struct TrackedRun {
    pub summary: RunSummary,
    pub params: BTreeMap<String, serde_json::Value>,
    /// Latest point of each metric.
    pub metrics: BTreeMap<String, LatestPoint>,
    pub artifacts: Vec<Artifact>,
    pub models: Vec<ModelVersion>,
}

/// The most recently received point of a series, regardless of its timestamp.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LatestPoint {
    pub point: Point,
    pub count: u64,
}

/// Points of one metric of one run, in the order logged.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// Number of stored points. Exceeds the length of `points` after downsampling.
    pub count: u64,
    /// All points or, after downsampling, the first, the last and the extremes of equal-sized buckets.
    pub points: Vec<Point>,
}

/// A run that references a blob, either as an artifact or through a model that the run registered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobReferrer {
    /// Run id: `run-17`, or an SDK-generated id for a run outside the platform.
    pub run: String,
    /// User who wrote the run's first record.
    pub user: String,
    /// See [`RunSummary::tenant`].
    pub tenant: String,
    /// Tenant that owns the model, or `None` if the blob is a run artifact.
    pub model_owner: Option<String>,
    /// Whether the blob is an artifact of a run that was shared with its tenant.
    pub is_shared: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct RegisteredModel {
    /// Owning tenant, whose members may add versions. Empty if unknown.
    pub tenant: String,
    pub name: String,
    /// Versions, oldest first. Never empty.
    pub versions: Vec<ModelVersion>,
}

/// Formats a parameter like MLflow: strings verbatim, and other scalars as Python prints them.
pub fn format_param(value: &serde_json::Value) -> String {
    match value {
        serde_json::Value::String(text) => text.clone(),
        serde_json::Value::Bool(true) => "True".to_owned(),
        serde_json::Value::Bool(false) => "False".to_owned(),
        serde_json::Value::Null => "None".to_owned(),
        other => other.to_string(),
    }
}

/// Applies [`format_param`] to a stored, JSON-encoded parameter.
pub(crate) fn param_text(json: &str) -> String {
    serde_json::from_str(json).map_or_else(|_| json.to_owned(), |value| format_param(&value))
}
