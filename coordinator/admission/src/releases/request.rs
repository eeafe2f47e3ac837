//! A deployment request, and the release specification that it resolves to.

use super::service::ServiceSpec;
use platform_spec::services::LlmRouting;
use platform_spec::{
    DeploymentAccess, ModelName, Override, PoolName, Serving, ServingRole, Spender, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const SERVER_COMMAND: [&str; 3] = ["python", "-m", "engineersofai_platform.server"];
const VALIDATION_COMMAND: [&str; 3] = ["python", "-m", "engineersofai_platform.server.check"];
/// Subfolder for the model's files. The rest of the working folder holds the project that trained the model.
pub const MODEL_FOLDER: &str = "platform-model";
/// File in the working folder that lists the packages needed by the model and the model server.
pub const REQUIREMENTS_FILE: &str = "platform-requirements.txt";
const VALIDATION_TIMEOUT_MS: u64 = 30 * 60 * 1000;
const DEFAULT_UNHEALTHY_TIMEOUT_MS: u64 = 30 * 1000;
const DEFAULT_REQUEST_TIMEOUT_MS: u64 = 60 * 1000;
/// An engine sends nothing of an unstreamed response until it has generated all of it.
const DEFAULT_ENGINE_REQUEST_TIMEOUT_MS: u64 = 10 * 60 * 1000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Goal {
    /// Served at `/NAME/vN`.
    Staging,
    /// Served at `/NAME`.
    Production,
}

/// A request to deploy a model, completed by the server with data from the registry.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DeployRequest {
    pub model: ModelName,
    pub version: u64,
    pub framework: String,
    /// Hash of the model's file list, which includes its requirements.
    pub files_sha256: String,
    /// Hash of the training run's source package, whose tests run during validation.
    pub source_sha256: Option<String>,
    /// The metric that is checked against the quality threshold (accuracy by default), as logged by the training run.
    pub score: Option<Score>,
    pub goal: Goal,
    pub pool: Option<PoolName>,
    pub tags: BTreeMap<String, String>,
    /// Whether the model keeps state between requests, which can justify a single replica.
    pub is_stateful: bool,
    /// Whether to skip validation and the canary.
    pub bypass_pipeline: bool,
    /// Whether replicas start only after the validation run has measured how much memory the model needs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub awaits_measure: bool,
    pub overrides: ServingOverrides,
    pub reason: Option<String>,
    /// Set for a service, which has no model files, score or validation run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service: Option<Box<ServiceSpec>>,
    /// How long gateways wait for data from a replica, in milliseconds. Absent: one minute, or ten for an LLM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// Origins whose pages may call the deployment from a browser, or `*` for all.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub cors_origins: Vec<String>,
    /// Time after which an unhealthy replica is replaced, in milliseconds. 0: never. Absent: 30 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unhealthy_timeout_ms: Option<u64>,
    /// Maximum size of a request body. Absent: 64 MiB, or 16 for the model server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_body_bytes: Option<u64>,
    /// Who may call. Absent: the deployment keeps its access, or gets the policy's default if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access: Option<DeploymentAccess>,
    /// Whose limits and budgets the release's runs count towards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spender: Option<Spender>,
}

/// A metric of the run that trained a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Score {
    pub metric: String,
    /// Last logged value.
    pub value: f64,
    /// Evidence from other metrics that the run's accuracy is misleading, such as a class with recall 0.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flaw: Option<String>,
}

/// A bound that a model's metric must meet.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Threshold {
    pub metric: String,
    /// Whether higher values are better.
    pub at_least: bool,
    /// Inclusive bound.
    pub bound: f64,
}

impl Threshold {
    /// Returns whether a value meets the threshold. NaN never does.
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

/// Per-release overrides of the serving defaults.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct ServingOverrides {
    pub replicas: Option<u32>,
    /// GPUs per replica.
    pub gpus: Option<u32>,
    pub cpu_milli: Option<u64>,
    pub memory_mib: Option<u64>,
    pub threshold: Option<Threshold>,
}

/// A release's settings, with all defaults applied.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseSpec {
    pub request: DeployRequest,
    pub replicas: u32,
    /// GPUs per replica. `None` uses the pool's default.
    pub gpus: Option<u32>,
    /// CPU per replica, in millicores. `None` reserves no CPU.
    pub cpu_milli: Option<u64>,
    pub memory_mib: Option<u64>,
    pub threshold: Threshold,
    /// Settings that differ from the defaults.
    pub overrides: Vec<Override>,
    /// Base container image. `None` runs replicas as host processes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
}

impl ReleaseSpec {
    pub fn service(&self) -> Option<&ServiceSpec> {
        self.request.service.as_deref()
    }

    pub fn llm(&self) -> Option<&LlmRouting> {
        self.service()?.routing.llm.as_ref()
    }

    /// Returns how long a replica may be unhealthy before it is replaced, or `None` if it never is.
    pub fn unhealthy_timeout_ms(&self) -> Option<u64> {
        let timeout_ms = self
            .request
            .unhealthy_timeout_ms
            .unwrap_or(DEFAULT_UNHEALTHY_TIMEOUT_MS);
        (timeout_ms > 0).then_some(timeout_ms)
    }

    /// Returns how long gateways wait for data from a replica.
    pub fn request_timeout_ms(&self) -> u64 {
        self.custom_timeout_ms()
            .unwrap_or(DEFAULT_REQUEST_TIMEOUT_MS)
    }

    /// Returns the request timeout, or `None` if the gateways' default applies.
    pub fn custom_timeout_ms(&self) -> Option<u64> {
        let engine_ms = self.llm().map(|_| DEFAULT_ENGINE_REQUEST_TIMEOUT_MS);
        self.request.timeout_ms.or(engine_ms)
    }

    /// Whether this is a service that reads a version of a registered model.
    pub fn reads_model(&self, model: &str, version: u64) -> bool {
        self.service()
            .is_some_and(|service| service.versions_of(model).any(|one| one == version))
    }

    /// Returns the spec of the validation run. It gets as many GPUs as a replica, since loading a model may need a GPU.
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
                precedence: None,
            }),
            ..self.replica()
        }
    }

    /// Returns the spec of one replica. It has no retries, because the deployment replaces failed replicas.
    pub fn replica(&self) -> WorkloadSpec {
        let request = &self.request;
        let version = request.version;
        let template = self
            .service()
            .map_or_else(|| self.model_server(), |service| service.run.clone());
        WorkloadSpec {
            name: format!("{} v{version}", request.model),
            nodes: 1,
            image: self.image.clone(),
            gpus: self.gpus,
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            pool: request.pool.clone(),
            tags: request.tags.clone(),
            spender: request.spender.clone(),
            model: Some(request.model.to_string()),
            // Forbid preempting replicas, so that training runs cannot interrupt serving.
            preemptible: false,
            serving: Some(Serving {
                version,
                part: ServingRole::Replica,
                precedence: None,
            }),
            ..template
        }
    }

    fn model_server(&self) -> WorkloadSpec {
        let request = &self.request;
        let environment = [
            ("MODEL_PATH", MODEL_FOLDER.to_owned()),
            ("MODEL_NAME", request.model.to_string()),
            ("MODEL_VERSION", request.version.to_string()),
            ("FRAMEWORK", request.framework.clone()),
        ];

        let mut command = SERVER_COMMAND.map(str::to_owned).to_vec();
        if let Some(bytes) = request.max_body_bytes {
            command.push(format!("--largest-body-mib={}", bytes.div_ceil(1 << 20)));
        }

        WorkloadSpec {
            command,
            requirements_path: Some(REQUIREMENTS_FILE.to_owned()),
            environment: environment
                .map(|(name, value)| (name.to_owned(), value))
                .into(),
            files_sha256: Some(request.files_sha256.clone()),
            ..WorkloadSpec::plain()
        }
    }
}

/// Returns a replica's memory: the usage measured in validation plus a margin. The margin covers larger batches, and
/// whatever deep-learning libraries load lazily on the first large batch.
pub fn replica_memory_mib(framework: &str, measured_mib: u64) -> u64 {
    let min_mib = match framework {
        "pytorch" | "tensorflow" | "transformers" => 1_024,
        _ => 512,
    };
    let margin_mib = (measured_mib / 2).max(256);
    measured_mib.saturating_add(margin_mib).max(min_mib)
}
