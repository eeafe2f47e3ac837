//! What reads answer with. Plain values; the coordinator's API turns them into its own.

use platform_spec::tracking::{Artifact, ModelVersion, Point, Progress};
use std::collections::BTreeMap;

/// On whose behalf lines are appended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Author {
    /// User, remembered for a run seen for the first time.
    pub user: String,
    /// Tenant that the run belongs to: it owns the names of models that the run is first to register.
    pub tenant: String,
}

/// A new version of a model, which is to have a number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Registration {
    /// Model.
    pub model: String,
    /// Who registers it.
    pub author: Author,
    /// From which run.
    pub run: String,
    /// The last version that the database has; 0: none.
    pub last_known: u64,
    /// The same for the same record, however often it is sent.
    pub key: String,
}

/// What an attempt that is over may still say of its run. All of it by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AttemptFence {
    /// It held its devices until then, by the clock of its node: what it recorded later is refused.
    pub until_us: Option<u64>,
    /// Another attempt has begun: what that may have said itself is not written over.
    pub is_superseded: bool,
}

/// Answer to [`crate::Tracking::append_journal`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AppendResult {
    /// Highest sequence of this writer that the store holds, on disk.
    pub watermark: u64,
    /// One JSON object for each record of the call that has an answer, in order of sequence:
    /// `{"sequence":5,"model":"digits","version":2}` or `{"sequence":6,"error":"..."}`. A record sent
    /// again is answered the same.
    pub results: Vec<String>,
}

/// A run, without its metrics, parameters, artifacts and models.
#[derive(Debug, Clone, PartialEq)]
pub struct RunSummary {
    /// `run-17`, or the id that an SDK outside made.
    pub run: String,
    /// Name; empty while no SDK has opened it.
    pub name: String,
    /// Parent, when nested.
    pub parent: Option<String>,
    /// `running`, `finished`, `failed`, or `unknown` while no SDK has opened it.
    pub status: String,
    /// User that wrote its first record.
    pub user: String,
    /// Tenant of that user, or of the run of the platform that it is; empty when an older version recorded it.
    pub tenant: String,
    /// When it was opened; 0 while no SDK has opened it.
    pub started_us: u64,
    /// When it was closed.
    pub ended_us: Option<u64>,
    /// Traceback, when the block raised.
    pub error: Option<String>,
    /// Script, Python, SDK and host, as the SDK wrote them: a JSON object.
    pub context: serde_json::Value,
    /// Tags.
    pub tags: BTreeMap<String, String>,
    /// Progress last reported.
    pub progress: Option<Progress>,
    /// Experiment that it belongs to; empty: none.
    pub experiment: String,
    /// Deleted runs are kept, and shown to who asks for them.
    pub is_deleted: bool,
    /// Whether its tenant may read it. Applies only to runs outside the platform.
    pub is_shared: bool,
}

/// Everything tracked of a run but its points.
#[derive(Debug, Clone, PartialEq)]
pub struct TrackedRun {
    /// The run itself.
    pub summary: RunSummary,
    /// Parameters, JSON scalars.
    pub params: BTreeMap<String, serde_json::Value>,
    /// Newest point of each series.
    pub metrics: BTreeMap<String, LatestPoint>,
    /// Artifacts by path.
    pub artifacts: Vec<Artifact>,
    /// Model versions registered from it.
    pub models: Vec<ModelVersion>,
}

/// The newest point of a series: the last that arrived, whatever its clock says.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LatestPoint {
    /// The point.
    pub point: Point,
    /// How many points the series holds.
    pub count: u64,
}

/// Points of one metric of one run, in the order logged.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// Points stored; more than `points` when thinned.
    pub count: u64,
    /// The points: all, or the first, the last and the extremes of equal stretches between.
    pub points: Vec<Point>,
}

/// A run that refers to a blob, or registered a model that does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlobReferrer {
    /// `run-17`, or the id that an SDK outside made.
    pub run: String,
    /// User that wrote its first record.
    pub user: String,
    /// As [`RunSummary::tenant`].
    pub tenant: String,
    /// The tenant that owns the model; absent where the blob is an artifact of the run.
    pub model_owner: Option<String>,
    /// Whether the blob is an artifact of a run that was shared with its tenant.
    pub is_shared: bool,
}

/// A registered model.
#[derive(Debug, Clone, PartialEq)]
pub struct RegisteredModel {
    /// Tenant whose members add versions; empty when not known.
    pub tenant: String,
    /// Name.
    pub name: String,
    /// Oldest first, at least one.
    pub versions: Vec<ModelVersion>,
}

/// A parameter as MLflow writes it: text as it is, and scalars as Python prints them.
pub fn format_param(value: &serde_json::Value) -> String {
    match value {
        serde_json::Value::String(text) => text.clone(),
        serde_json::Value::Bool(true) => "True".to_owned(),
        serde_json::Value::Bool(false) => "False".to_owned(),
        serde_json::Value::Null => "None".to_owned(),
        other => other.to_string(),
    }
}

/// The same for a parameter as it is stored.
pub(crate) fn param_text(json: &str) -> String {
    serde_json::from_str(json).map_or_else(|_| json.to_owned(), |value| format_param(&value))
}
