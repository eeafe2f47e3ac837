//! Runs that serve HTTP: services, LLM engines and workspaces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Preferred port of a service that names none.
pub const DEFAULT_SERVICE_PORT: u16 = 8000;

/// Where a run's command serves HTTP/1.1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HttpServer {
    /// The preferred TCP port. `$PORT` has the actual one, which differs if runs share the node's network. Absent: the
    /// command listens on the unix socket `$PLATFORM_SERVE_SOCKET`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Path that answers with a status below 400 while the command is ready. Absent: `/`, with a status below 500.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health: Option<String>,
}

/// How gateways treat the requests to a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ServiceRouting {
    /// Set if the service is an LLM engine, which is also served at `/v1`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub llm: Option<LlmRouting>,
}

/// A language model behind an OpenAI-compatible engine. The engine knows the model by the deployment's name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LlmRouting {
    /// The engine, which decides the names of its metrics.
    pub engine: Engine,
    /// Another value of the `model` field that selects it, such as `ORG/MODEL`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub alias: Option<String>,
}

/// An inference engine for language models.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Engine {
    /// vLLM.
    Vllm,
    /// SGLang.
    Sglang,
    /// llama.cpp's server.
    #[serde(rename = "llama.cpp")]
    LlamaCpp,
}

impl Engine {
    pub fn name(self) -> &'static str {
        match self {
            Self::Vllm => "vllm",
            Self::Sglang => "sglang",
            Self::LlamaCpp => "llama.cpp",
        }
    }
}

/// Returns the `ORG/MODEL` of `hf://ORG/MODEL[@REVISION][/PATH][:QUANTISATION]`.
pub fn hub_repository(url: &str) -> Option<&str> {
    let path = url.strip_prefix("hf://")?.split(['@', ':']).next()?;
    let path = path
        .strip_prefix("models/")
        .unwrap_or(path)
        .trim_end_matches('/');
    Some(
        path.match_indices('/')
            .nth(1)
            .map_or(path, |(end, _)| &path[..end]),
    )
}

/// Returns the name under which `ORG/MODEL` is deployed by default.
pub fn default_deployment_name(repository: &str) -> String {
    repository
        .rsplit('/')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase()
}

/// Estimated memory use of a language model, on each GPU of a replica or, without GPUs, in main memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct LlmMemory {
    /// The GPU model with the least memory that a replica may get. Absent: it has no GPU.
    pub gpu_model: Option<String>,
    /// Memory that the replica may use.
    pub available_mib: u64,
    /// The weights.
    pub weights_mib: u64,
    /// The KV cache for `cache_tokens`. Absent: the model's configuration does not give its size.
    pub cache_mib: Option<u64>,
    /// Number of tokens that the KV cache must hold.
    pub cache_tokens: u64,
    /// Activations, buffers and a safety margin.
    pub overhead_mib: u64,
    /// Maximum tokens of one request, prompt and completion together.
    pub context_tokens: u64,
}

impl LlmMemory {
    pub fn needed_mib(&self) -> u64 {
        let cache_mib = self.cache_mib.unwrap_or(0);
        self.weights_mib
            .saturating_add(cache_mib)
            .saturating_add(self.overhead_mib)
    }
}

impl std::fmt::Display for LlmMemory {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let size = |mib: u64| crate::format_bytes(mib.saturating_mul(1 << 20));
        write!(
            formatter,
            "about {} of {}{} (weights {}, KV cache {} for {} tokens, overhead {})",
            size(self.needed_mib()),
            size(self.available_mib),
            self.gpu_model
                .as_ref()
                .map(|model| format!(" on each {model}"))
                .unwrap_or_default(),
            size(self.weights_mib),
            self.cache_mib.map_or("unknown".to_owned(), size),
            self.cache_tokens,
            size(self.overhead_mib),
        )
    }
}

/// Name of the workspace in commands that give none.
pub const DEFAULT_WORKSPACE: &str = "default";

/// The command of a workspace's runs, which starts the IDE.
pub const WORKSPACE_COMMAND: [&str; 3] = ["python", "-m", "engineersofai_platform.workspaces"];

/// Makes a run a session of one of its user's workspaces.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct WorkspaceOptions {
    /// Name of the workspace, unique for its owner.
    pub name: String,
    /// Number of the workspace's first run. Unlike the name, it is never reused.
    #[serde(default)]
    pub id: u64,
    /// The development environment.
    #[serde(default)]
    pub ide: Ide,
    /// Idle time after which the workspace is stopped, in milliseconds. Absent: that of the policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_timeout_ms: Option<u64>,
    /// Time between saves of the folder, in milliseconds. Absent: 1 minute.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub save_every_ms: Option<u64>,
}

/// A development environment that runs in the browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Ide {
    /// Jupyter's notebook environment.
    #[default]
    Jupyter,
    /// VS Code, served by code-server.
    Vscode,
}

impl Ide {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Jupyter => "jupyter",
            Self::Vscode => "vscode",
        }
    }
}

/// Whether a deployment's production version has its replicas.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "DeploymentHealth")]
pub enum Health {
    /// All replicas are ready.
    Healthy,
    /// Some replicas are ready.
    Degraded,
    /// No replica is ready.
    Down,
}

impl Health {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Degraded => "degraded",
            Self::Down => "down",
        }
    }
}
