//! The flags of `platform deploy`.

use super::settings;
use crate::runs::submit::data_args::DataArgs;
use clap::{Args, ValueEnum};
use cli_client::parse;
use platform_proto::http::{DeploymentOverrides, DeploymentRequest};
use platform_spec::DeploymentAccess;
use std::path::PathBuf;

const REPLICAS: &str = "Replicas";
const GATEWAY: &str = "Gateway";
const LLM: &str = "Language models";
const SERVICE: &str = "Services";

const EXAMPLES: &str = "\
Examples:
  # deploy the current project's newest model to staging
  platform deploy

  # validate the newest version and serve it in staging
  platform deploy document-classifier

  # then roll it out gradually to production
  platform deploy document-classifier --production

  platform deploy churn --production --override memory=64G \\
      --reason \"the feature table is held in memory\"
  platform deploy churn --production --override 'metric=rmse<=3.5' \\
      --reason \"a regression has no accuracy\"

  # serve a command at /search/, with the current folder; it listens on $PORT
  platform deploy search --port 8000 --health /health -- python app.py

  # serve a language model at /v1; flags after -- go to the engine
  platform deploy hf://Qwen/Qwen3-8B --name chat -- --max-model-len 16384

Overrides: replicas, gpus, cpu, memory, metric. Exceeding a default requires a reason. Deploying to \
production with one replica, or without validation, requires approval: platform approvals list";

/// `platform deploy`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Deploy {
    /// Registered model, hf://ORG/MODEL, or the name of a service [default: the current project's model]
    #[arg(value_name = "NAME")]
    pub name: Option<String>,
    /// Model version [default: the newest]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub version: Option<u64>,
    /// Promote to production after staging succeeds; the default for services
    #[arg(long)]
    pub production: bool,
    /// Pool to run the replicas in
    #[arg(long, value_name = "POOL")]
    pub pool: Option<String>,
    /// Cost tag, such as team=nlp; repeatable [default: the training run's tags]
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse::tag)]
    pub tags: Vec<(String, String)>,
    /// Override a default, such as memory=32G; repeatable
    #[arg(long = "override", value_name = "KEY=VALUE", value_parser = settings::serving_override)]
    pub overrides: Vec<settings::ServingOverride>,
    /// Reason to record with the release
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Declare that the model or service keeps state between requests, which may justify a single replica
    #[arg(long)]
    pub stateful: bool,
    /// Skip validation and the canary; requires approval by a second person
    #[arg(long)]
    pub bypass_pipeline: bool,
    /// Return without waiting for the release
    #[arg(long, short)]
    pub detach: bool,
    /// Show the planned release without deploying it
    #[arg(long)]
    pub dry_run: bool,
    /// How long a request may wait for data from a replica; an LLM gets 10m unless you set it [default: 1m]
    #[arg(long = "timeout", value_name = "TIME", value_parser = parse::duration_ms, help_heading = GATEWAY)]
    pub timeout_ms: Option<u64>,
    /// Origin whose pages may call the deployment, such as https://app.example.com, or *; repeatable
    #[arg(long = "cors-origin", value_name = "ORIGIN", help_heading = GATEWAY)]
    pub cors_origins: Vec<String>,
    /// Who may call: tenant, all, or TENANT,... besides your own [default: unchanged, or as the policy says]
    #[arg(long, value_name = "WHO", value_parser = settings::access, help_heading = GATEWAY)]
    pub access: Option<DeploymentAccess>,
    /// Maximum size of a request body: 200M [default: 64M, or 16M for the model server]
    #[arg(long = "max-body", value_name = "SIZE", value_parser = parse::size_bytes, help_heading = GATEWAY)]
    pub max_body_bytes: Option<u64>,
    /// Replace a replica that stays unhealthy for this long; 0 never does [default: 30s]
    #[arg(long = "unhealthy-timeout", value_name = "TIME", value_parser = settings::unhealthy_timeout_ms, help_heading = REPLICAS)]
    pub unhealthy_timeout_ms: Option<u64>,
    /// The engine of a language model.
    #[command(flatten)]
    pub llm: LlmArgs,
    /// Replicas and their command.
    #[command(flatten)]
    pub service: ServiceArgs,
}

/// Flags for language models.
#[derive(Debug, Args)]
pub struct LlmArgs {
    /// Inference engine; builtin is the model server [default: llama.cpp for GGUF, vllm on GPUs]
    #[arg(long, value_name = "ENGINE", ignore_case = true, help_heading = LLM)]
    pub engine: Option<EngineChoice>,
    /// Name of the deployment, and of the model in requests [default: the model's, in lower case]
    #[arg(long = "name", value_name = "NAME", help_heading = LLM)]
    pub deployment: Option<String>,
    /// Base model of a LoRA adapter: hf://ORG/MODEL or NAME[@VERSION] [default: the one that it names]
    #[arg(long, value_name = "MODEL", help_heading = LLM)]
    pub base: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum EngineChoice {
    Vllm,
    Sglang,
    #[value(name = "llama.cpp")]
    LlamaCpp,
    Builtin,
}

/// Flags that describe the replicas. The model server takes only their number, whole GPUs, CPUs and memory.
#[derive(Debug, Clone, Args)]
pub struct ServiceArgs {
    /// Command to serve, with the current folder; or further flags for an engine
    #[arg(value_name = "COMMAND", last = true)]
    pub command: Vec<String>,

    /// Minimum number of replicas [default: 2, or as the policy says]
    #[arg(long, value_name = "N", help_heading = REPLICAS)]
    pub replicas: Option<u32>,
    /// Whole GPUs per replica [default for a command: 0]
    #[arg(long, value_name = "N", value_parser = parse::gpus, conflicts_with = "gpu_share_milli", help_heading = REPLICAS)]
    pub gpus: Option<u32>,
    /// CPUs per replica: 4, 0.5
    #[arg(long = "cpus", value_name = "N", value_parser = parse::cpus_milli, help_heading = REPLICAS)]
    pub cpu_milli: Option<u64>,
    /// Memory per replica: 16G
    #[arg(long = "memory", value_name = "SIZE", value_parser = parse::size_mib, help_heading = REPLICAS)]
    pub memory_mib: Option<u64>,

    /// Preferred port; the command must listen on the one in $PORT [default: 8000]
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..), help_heading = SERVICE)]
    pub port: Option<u16>,
    /// Path that returns a status below 400 while the command is ready [default: /, below 500]
    #[arg(long, value_name = "PATH", help_heading = SERVICE)]
    pub health: Option<String>,
    /// Time in which the started command must become ready [default: 10m, or 30m for an LLM]
    #[arg(long = "start-timeout", value_name = "TIME", value_parser = parse::duration_ms, help_heading = SERVICE)]
    pub start_timeout_ms: Option<u64>,
    /// Stay in staging until `platform deployments promote`
    #[arg(long, conflicts_with = "production", help_heading = SERVICE)]
    pub staging: bool,
    /// Fraction of one GPU per replica, 0.01 to 0.99
    #[arg(long = "gpu-fraction", value_name = "PART", value_parser = parse::gpu_fraction_milli, help_heading = SERVICE)]
    pub gpu_share_milli: Option<u32>,
    /// GPU memory limit per device: 20G
    #[arg(long = "gpu-memory", value_name = "SIZE", value_parser = parse::size_mib, help_heading = SERVICE)]
    pub gpu_memory_mib: Option<u64>,
    /// GPU model, as `platform nodes list` shows it
    #[arg(long, value_name = "MODEL", help_heading = SERVICE)]
    pub gpu_model: Option<String>,
    /// Container image to run in [default: the policy's image if set, otherwise none]
    #[arg(long, value_name = "IMAGE", help_heading = SERVICE)]
    pub image: Option<String>,
    /// Size of the container's /dev/shm: 8G [default: the replica's memory]
    #[arg(long = "shm-size", value_name = "SIZE", value_parser = parse::size_mib, help_heading = SERVICE)]
    pub shm_size_mib: Option<u64>,
    /// Environment variable, repeatable
    #[arg(long = "env", value_name = "KEY=VALUE", value_parser = parse::environment, help_heading = SERVICE)]
    pub environment: Vec<(String, String)>,
    /// Secret to provide, from `platform secrets list`; repeatable
    #[arg(long = "secret", value_name = "NAME", help_heading = SERVICE)]
    pub secrets: Vec<String>,
    /// Requirements file in the folder [default: requirements.txt, or what pyproject.toml names]
    #[arg(long, value_name = "FILE", conflicts_with = "no_requirements", help_heading = SERVICE)]
    pub requirements: Option<String>,
    /// Do not install the project's requirements
    #[arg(long, help_heading = SERVICE)]
    pub no_requirements: bool,
    /// Folder to pack and run in [default: .]
    #[arg(long, short = 'C', value_name = "DIR", help_heading = SERVICE)]
    pub folder: Option<PathBuf>,
    /// Maximum upload size, before compression [default: 500M]
    #[arg(long = "max-upload", value_name = "SIZE", value_parser = parse::size_bytes, help_heading = SERVICE)]
    pub max_upload_bytes: Option<u64>,

    /// Data sets and volumes.
    #[command(flatten)]
    pub inputs: DataArgs,
}

impl Deploy {
    /// Merges `--override` with the flags that set the same values. The flags win.
    pub fn resolved_overrides(&self) -> DeploymentOverrides {
        let (flags, overrides) = (
            &self.service,
            settings::serving_overrides(self.overrides.clone()),
        );
        DeploymentOverrides {
            replicas: flags.replicas.or(overrides.replicas),
            gpus: flags.gpus.or(overrides.gpus),
            cpu_milli: flags.cpu_milli.or(overrides.cpu_milli),
            memory_mib: flags.memory_mib.or(overrides.memory_mib),
            ..overrides
        }
    }

    /// Builds the request for a registered model. A service adds its command to it.
    pub fn request(&self, model: String) -> DeploymentRequest {
        let origins = self.cors_origins.iter();
        DeploymentRequest {
            model,
            version: self.version,
            production: self.production,
            pool: self.pool.clone(),
            tags: self.tags.iter().cloned().collect(),
            stateful: self.stateful,
            bypass_pipeline: self.bypass_pipeline,
            overrides: self.resolved_overrides(),
            reason: self.reason.clone(),
            dry_run: self.dry_run,
            service: None,
            timeout_ms: self.timeout_ms,
            unhealthy_timeout_ms: self.unhealthy_timeout_ms,
            max_body_bytes: self.max_body_bytes,
            access: self.access.clone(),
            cors_origins: origins
                .map(|origin| origin.trim_end_matches('/').to_ascii_lowercase())
                .collect(),
        }
    }
}

impl ServiceArgs {
    /// Returns a flag that was given and that the model server does not take.
    pub fn service_only_flag(&self) -> Option<&'static str> {
        let flags = [
            ("--port", self.port.is_some()),
            ("--health", self.health.is_some()),
            ("--start-timeout", self.start_timeout_ms.is_some()),
            ("--gpu-fraction", self.gpu_share_milli.is_some()),
            ("--gpu-memory", self.gpu_memory_mib.is_some()),
            ("--gpu-model", self.gpu_model.is_some()),
            ("--image", self.image.is_some()),
            ("--shm-size", self.shm_size_mib.is_some()),
            ("--env", !self.environment.is_empty()),
            ("--secret", !self.secrets.is_empty()),
            ("--requirements", self.requirements.is_some()),
            ("--no-requirements", self.no_requirements),
            ("--folder", self.folder.is_some()),
            ("--max-upload", self.max_upload_bytes.is_some()),
            ("--data", !self.inputs.data.is_empty()),
            ("--volume", !self.inputs.volumes.is_empty()),
        ];
        flags
            .into_iter()
            .find_map(|(flag, is_given)| is_given.then_some(flag))
    }
}
