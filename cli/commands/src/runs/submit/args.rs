//! The flags of `platform run` and their conversion to a run spec. `platform.toml` supplies defaults.

use super::command::{self, ResolvedCommand};
use super::data_args::DataArgs;
use super::pipeline::PipelineArgs;
use super::storage_args::StorageArgs;
use super::sweep::{SWEEP_HEADING, Sweep};
use clap::Args;
use cli_client::parse::{self, priorities};
use cli_project::launcher;
use platform_proto::http::{DisconnectSpec, LaunchOptions, RunSpec, Warning};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const EXAMPLES: &str = "\
Examples:
  # a script; arguments after it go to the script
  platform run --tag team=nlp train.py --epochs 3

  # a notebook, executed as it is
  platform run --tag team=nlp notebook.ipynb

  platform run --gpus 2 --launcher torchrun --tag team=nlp train.py
  platform run --gpu-fraction 0.5 --gpu-memory 20G --tag team=nlp train.py

  # the script reads the files at data/reviews
  platform run --data reviews=s3://lake/reviews/ --tag team=nlp train.py

  # starts once run-17 has succeeded
  platform run --after run-17 --tag team=nlp evaluate.py

  # a hundred runs, eight at once
  platform run --array 0-99%8 --tag team=nlp train.py

  platform run --sweep lr=0.1,0.01 --sweep depth=2..6 --tag team=nlp train.py \\
      --lr {lr} --depth {depth}

  # the plan and the price, nothing submitted
  platform run --dry-run train.py

  # locally, without the platform
  platform run --dev train.py

Defaults can be set in platform.toml next to the script, under the same names (gpu_fraction = 0.5) and \
the tables [tags], [env] and [data]; flags override them. Files ignored by git or .platformignore are not uploaded. \
Exits with the workload's own exit code. Ctrl-C detaches: the run continues.";

const DEVICES: &str = "Devices";
const SCHEDULING: &str = "Scheduling";
const COST: &str = "Cost";
const WORKLOAD: &str = "Workload";
const FOLDER: &str = "Folder";
const EXECUTION: &str = "How to run";

/// Flags of `platform run`.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct RunArgs {
    /// script.py [ARGS], notebook.ipynb, or -- PROGRAM [ARGS] [default: train.py, or the only script]
    #[arg(value_name = "COMMAND", trailing_var_arg = true)]
    pub command: Vec<String>,

    /// Whole GPUs per node [default: 1 where the pool has GPUs]
    #[arg(long, value_name = "N", value_parser = parse::gpus, conflicts_with = "gpu_share_milli", help_heading = DEVICES)]
    pub gpus: Option<u32>,
    /// Fraction of one GPU, 0.01 to 0.99
    #[arg(long = "gpu-fraction", value_name = "PART", value_parser = parse::gpu_fraction_milli, help_heading = DEVICES)]
    pub gpu_share_milli: Option<u32>,
    /// GPU memory limit per device: 20G, 512M
    #[arg(long = "gpu-memory", value_name = "SIZE", value_parser = parse::size_mib, help_heading = DEVICES)]
    pub gpu_memory_mib: Option<u64>,
    /// GPU model, as `platform nodes list` shows it
    #[arg(long, value_name = "MODEL", help_heading = DEVICES)]
    pub gpu_model: Option<String>,
    /// Number of nodes, which all start together [default: 1]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), help_heading = DEVICES)]
    pub nodes: Option<u32>,
    /// Start one process per GPU with torchrun, accelerate or deepspeed
    #[arg(long, value_name = "NAME", value_parser = launcher::name, help_heading = DEVICES)]
    pub launcher: Option<String>,
    /// CPUs to reserve on each node: 4, 0.5
    #[arg(long = "cpus", value_name = "N", value_parser = parse::cpus_milli, help_heading = DEVICES)]
    pub cpu_milli: Option<u64>,
    /// Memory to reserve on each node: 16G
    #[arg(long = "memory", value_name = "SIZE", value_parser = parse::size_mib, help_heading = DEVICES)]
    pub memory_mib: Option<u64>,

    /// Pool, or several in order of preference: a100,t4 [default: the server's default pool]
    #[arg(long, value_name = "POOL[,POOL]", value_parser = parse::pools, help_heading = SCHEDULING)]
    pub pool: Option<parse::Pools>,
    /// Higher starts first: low, normal, high or another class of the policy, or -100 to 100
    #[arg(long, value_name = "CLASS|N", allow_negative_numbers = true, value_parser = priorities::priority, help_heading = SCHEDULING)]
    pub priority: Option<priorities::Priority>,
    /// Never preempt the run; it then cannot borrow idle quota
    #[arg(long, help_heading = SCHEDULING)]
    pub no_preempt: bool,
    /// The `preemptible` setting from platform.toml. `--no-preempt` overrides it.
    #[arg(skip)]
    pub preemptible: Option<bool>,
    /// Give up if the run has not started within this time: 2h
    #[arg(long = "start-within", value_name = "TIME", value_parser = parse::duration_ms, help_heading = SCHEDULING)]
    pub start_within_ms: Option<u64>,
    /// Start once RUN has succeeded, or with RUN:any once it has ended; repeatable
    #[arg(long = "after", value_name = "RUN[:ok|:any]", value_parser = parse::dependency, conflicts_with = "dev", help_heading = SCHEDULING)]
    pub after: Vec<String>,
    /// Spread the run's nodes across as many racks as possible, instead of packing them together
    #[arg(long, help_heading = SCHEDULING)]
    pub spread: bool,
    /// If the node disconnects: fence (stop, and restart elsewhere), keep (continue on that node only), wait (stop, and
    /// restart on that node), wait:2h (restart elsewhere after 2h) [default: fence]
    #[arg(long, value_name = "MODE", value_parser = parse::on_disconnect, help_heading = SCHEDULING)]
    pub on_disconnect: Option<DisconnectSpec>,
    /// Tenant to charge [default: yours]
    #[arg(long, value_name = "TENANT", help_heading = SCHEDULING)]
    pub tenant: Option<String>,

    /// Cost tag, repeatable: --tag team=nlp --tag project=search
    #[arg(long = "tag", value_name = "KEY=VALUE", value_parser = parse::tag, help_heading = COST)]
    pub tags: Vec<(String, String)>,
    /// Model that the run is for, used for memory caps and cost reports
    #[arg(long, value_name = "NAME", help_heading = COST)]
    pub model: Option<String>,

    /// Display name [default: the script and its folder]
    #[arg(long, value_name = "NAME", help_heading = WORKLOAD)]
    pub name: Option<String>,
    /// Environment variable, repeatable
    #[arg(long = "env", value_name = "KEY=VALUE", value_parser = parse::environment, help_heading = WORKLOAD)]
    pub environment: Vec<(String, String)>,
    /// Secret to provide to the run, from `platform secrets list`; repeatable
    #[arg(long = "secret", value_name = "NAME", help_heading = WORKLOAD)]
    pub secrets: Vec<String>,
    /// Maximum runtime of each attempt: 2h, 90m
    #[arg(long = "time-limit", value_name = "TIME", value_parser = parse::duration_ms, help_heading = WORKLOAD)]
    pub time_limit_ms: Option<u64>,
    /// Maximum runtime of all attempts together, across retries and preemptions: 12h
    #[arg(long = "total-time-limit", value_name = "TIME", value_parser = parse::duration_ms, help_heading = WORKLOAD)]
    pub total_time_limit_ms: Option<u64>,
    /// Signal the run this long before its time limit, so that it can checkpoint: 5m, 5m:SIGUSR2
    #[arg(long, value_name = "TIME[:SIGNAL]", value_parser = parse::warning, help_heading = WORKLOAD)]
    pub warn_before: Option<Warning>,
    /// Number of retries after a failure
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=100), help_heading = WORKLOAD)]
    pub retries: Option<u32>,
    /// Container image to run in [default: the policy's image if set, otherwise the node's own Python]
    #[arg(long, value_name = "IMAGE", help_heading = WORKLOAD)]
    pub image: Option<String>,
    /// Size of the container's /dev/shm, which data loaders use: 8G [default: the run's memory]
    #[arg(long = "shm-size", value_name = "SIZE", value_parser = parse::size_mib, help_heading = WORKLOAD)]
    pub shm_size_mib: Option<u64>,
    /// Requirements file in the folder [default: requirements.txt, or what pyproject.toml names]
    #[arg(long, value_name = "FILE", conflicts_with = "no_requirements", help_heading = WORKLOAD)]
    pub requirements: Option<String>,
    /// Do not install the project's requirements
    #[arg(long, help_heading = WORKLOAD)]
    pub no_requirements: bool,

    /// Data sets and volumes.
    #[command(flatten)]
    pub inputs: DataArgs,

    /// Checkpoints and outputs.
    #[command(flatten)]
    pub saving: StorageArgs,

    /// Submit an array with these indexes: 0-99, 0-99%8 (8 at once), 1,3,7 or 0-10:2
    #[arg(long, value_name = "INDEXES[%N]", conflicts_with_all = ["parameters", "dev"], help_heading = SWEEP_HEADING)]
    pub array: Option<String>,
    /// Sweep options.
    #[command(flatten)]
    pub sweep: Option<Sweep>,
    /// Pipeline options.
    #[command(flatten)]
    pub pipeline: PipelineArgs,

    /// Folder to pack and run in
    #[arg(long, short = 'C', value_name = "DIR", default_value = ".", help_heading = FOLDER)]
    pub folder: PathBuf,
    /// Maximum upload size, before compression [default: 500M]
    #[arg(long = "max-upload", value_name = "SIZE", value_parser = parse::size_bytes, help_heading = FOLDER)]
    pub max_upload_bytes: Option<u64>,

    /// Print the run id and exit; follow it with `platform logs -f RUN`
    #[arg(long, short, help_heading = EXECUTION)]
    pub detach: bool,
    /// Print the plan without submitting
    #[arg(long, conflicts_with_all = ["detach", "dev"], help_heading = EXECUTION)]
    pub dry_run: bool,
    /// Run locally without the platform, with the same environment variables
    #[arg(long, conflicts_with = "detach", help_heading = EXECUTION)]
    pub dev: bool,
    /// Whether these are the flags of a service, to which only some keys of platform.toml apply.
    #[arg(skip)]
    pub is_service: bool,
}

impl RunArgs {
    /// Builds the run spec, leaving defaults to the server. `source_sha256` is set after packing.
    pub fn spec(
        self,
        folder: &Path,
        resolved: &ResolvedCommand,
        requirements_path: Option<String>,
    ) -> RunSpec {
        let (priority, priority_class) =
            self.priority.map_or((0, None), priorities::Priority::split);
        let (pool, fallback_pools) = match self.pool {
            Some(parse::Pools { first, fallbacks }) => (Some(first), fallbacks),
            None => (None, Vec::new()),
        };
        let mut seen = BTreeSet::new();
        let mut secrets = self.secrets;
        secrets.retain(|name| seen.insert(name.clone()));
        RunSpec {
            name: self
                .name
                .or_else(|| self.pipeline.function.clone())
                .unwrap_or_else(|| command::default_name(folder, resolved)),
            command: self.pipeline.command(&resolved.command),
            source_sha256: None,
            requirements_path,
            working_folder: None,
            environment: self.environment.into_iter().collect(),
            secrets,
            image: self.image,
            gpus: self.gpus,
            gpu_share_milli: self.gpu_share_milli,
            gpu_memory_mib: self.gpu_memory_mib,
            gpu_model: self.gpu_model,
            nodes: self.nodes.unwrap_or(1),
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
            pool,
            fallback_pools,
            tags: self.tags.into_iter().collect(),
            model: self.model,
            priority,
            priority_class,
            never_preempts: false,
            time_limit_ms: self.time_limit_ms,
            total_time_limit_ms: self.total_time_limit_ms,
            retries: self.retries.unwrap_or(0),
            tenant: self.tenant,
            preemptible: match self.no_preempt {
                true => Some(false),
                false => self.preemptible,
            },
            start_deadline_ms: self.start_within_ms,
            warning: self.warn_before,
            after: self.after,
            spread: self.spread,
            on_disconnect: self.on_disconnect,
            launch: LaunchOptions {
                shm_size_mib: self.shm_size_mib,
                pipeline: self.pipeline.function,
                ..self.inputs.apply(self.saving.options())
            },
        }
    }
}
