//! A deployment request, and the release specification that it resolves to.

use platform_spec::{ModelName, Override, PoolName, Serving, ServingRole, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Where a served model takes its requests from its own environment.
const SERVER_COMMAND: [&str; 3] = ["python", "-m", "engineersofai_platform.server"];
/// What tries a model before it is served.
const VALIDATION_COMMAND: [&str; 3] = ["python", "-m", "engineersofai_platform.server.check"];
/// Where the files of a model lie beneath the work folder, beside those of the project that trained it.
pub const MODEL_FOLDER: &str = "platform-model";
/// The requirements of a model and of what serves it, beneath the work folder.
pub const REQUIREMENTS_FILE: &str = "platform-requirements.txt";
/// A model that has not said within this time whether it works never will.
const VALIDATION_TIMEOUT_MS: u64 = 30 * 60 * 1000;

/// How far a release is to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// It answers as `/NAME/vN`.
    Staging,
    /// `/NAME` leads to it.
    Production,
}

/// What is asked for when a model is deployed. What the server knows of the model is filled in by it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeployRequest {
    /// Its model.
    pub model: ModelName,
    /// Which version.
    pub version: u64,
    /// Its framework, as the manifest says.
    pub framework: String,
    /// List of its files, with the requirements of its environment.
    pub files_sha256: String,
    /// Package of the run that trained it, whose tests are run with it.
    pub source_sha256: Option<String>,
    /// What was measured when it was trained, of the metric that is asked for or else of accuracy.
    pub score: Option<Score>,
    /// How far it is to go.
    pub goal: Goal,
    /// Pool of its runs.
    pub pool: Option<PoolName>,
    /// Cost tags of its runs.
    pub tags: BTreeMap<String, String>,
    /// It keeps something between requests, so that one replica may be right.
    pub is_stateful: bool,
    /// Serve it without having tried it, and without a canary.
    pub bypass_pipeline: bool,
    /// Its replicas start only when it is known how much memory it was tried with.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_measure: bool,
    /// Where it leaves the defaults.
    pub overrides: ServingOverrides,
    /// Why.
    pub reason: Option<String>,
}

/// A metric of the run that trained a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Score {
    /// Its key.
    pub metric: String,
    /// Its last value.
    pub value: f64,
    /// Why the run's accuracy is misleading, if its other metrics show that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flaw: Option<String>,
}

/// What a model's metric has to be.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Threshold {
    /// Its key.
    pub metric: String,
    /// Whether more is better.
    pub at_least: bool,
    /// The bound; a value that is equal passes.
    pub bound: f64,
}

impl Threshold {
    /// Whether a value passes. What is not a number does not.
    pub fn is_met_by(&self, value: f64) -> bool {
        if self.at_least {
            value >= self.bound
        } else {
            value <= self.bound
        }
    }
}

impl std::fmt::Display for Threshold {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let sign = if self.at_least { ">=" } else { "<=" };
        write!(formatter, "{}{sign}{}", self.metric, self.bound)
    }
}

/// What a deployment may ask for in place of a default.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ServingOverrides {
    /// Replicas.
    pub replicas: Option<u32>,
    /// Whole GPUs for each.
    pub gpus: Option<u32>,
    /// CPU for each, in thousandths.
    pub cpu_milli: Option<u64>,
    /// Memory for each, MiB.
    pub memory_mib: Option<u64>,
    /// What its metric has to be.
    pub threshold: Option<Threshold>,
}

/// What a release is served with: every default filled in.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseSpec {
    /// What was asked for.
    pub request: DeployRequest,
    /// Replicas at first.
    pub replicas: u32,
    /// Whole GPUs for each; absent: what the pool gives a run by default.
    pub gpus: Option<u32>,
    /// CPU for each, in thousandths; absent: what the node has to spare.
    pub cpu_milli: Option<u64>,
    /// Memory for each, MiB.
    pub memory_mib: Option<u64>,
    /// What its metric had to be.
    pub threshold: Threshold,
    /// The defaults that were left.
    pub overrides: Vec<Override>,
    /// Container image on which its environment is built; absent: it runs as a process of its node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

impl ReleaseSpec {
    /// The run that tries it. It needs no GPU to answer an example slowly, but a model may need one to load.
    pub fn validation(&self) -> WorkloadSpec {
        let version = self.request.version;
        WorkloadSpec {
            name: format!("validate {} v{version}", self.request.model),
            command: VALIDATION_COMMAND.map(str::to_owned).to_vec(),
            source_sha256: self.request.source_sha256.clone(),
            time_limit_ms: Some(VALIDATION_TIMEOUT_MS),
            serving: Some(Serving {
                version,
                part: ServingRole::Validation,
            }),
            ..self.replica()
        }
    }

    /// One replica. It is not tried again: the deployment makes a new one.
    pub fn replica(&self) -> WorkloadSpec {
        let request = &self.request;
        let version = request.version;
        let environment = [
            ("MODEL_PATH", MODEL_FOLDER.to_owned()),
            ("MODEL_NAME", request.model.to_string()),
            ("MODEL_VERSION", version.to_string()),
            ("FRAMEWORK", request.framework.clone()),
        ];
        WorkloadSpec {
            name: format!("{} v{version}", request.model),
            command: SERVER_COMMAND.map(str::to_owned).to_vec(),
            requirements_path: Some(REQUIREMENTS_FILE.to_owned()),
            environment: environment
                .map(|(name, value)| (name.to_owned(), value))
                .into(),
            image: self.image.clone(),
            gpus: self.gpus,
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            pool: request.pool.clone(),
            tags: request.tags.clone(),
            model: Some(request.model.to_string()),
            // Whoever is served by it does not wait for a training run.
            preemptible: false,
            files_sha256: Some(request.files_sha256.clone()),
            serving: Some(Serving {
                version,
                part: ServingRole::Replica,
            }),
            ..WorkloadSpec::plain()
        }
    }
}

/// Memory for a replica of a model that was tried with so much. People ask for more than the example at once, and
/// libraries load parts of themselves late: deep-learning ones with the first large batch.
pub fn replica_memory_mib(framework: &str, measured_mib: u64) -> u64 {
    let min_mib = match framework {
        "pytorch" | "tensorflow" | "transformers" => 1_024,
        _ => 512,
    };
    let margin_mib = (measured_mib / 2).max(256);
    measured_mib.saturating_add(margin_mib).max(min_mib)
}
