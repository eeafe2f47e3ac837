//! The flags that start a workspace, and how they combine with `platform.toml` and with its last start.

use crate::runs::rerun::apply_flags;
use crate::runs::submit::args::RunArgs;
use crate::runs::submit::prepare::{PreparedRun, prepare};
use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, Args};
use cli_client::parse;
use cli_output::failure::Failure;
use platform_proto::http::{LaunchOptions, RunSpec};
use platform_spec::services::{DEFAULT_WORKSPACE, Ide, WORKSPACE_COMMAND};

/// Flags of `platform run` that mean nothing for a workspace, besides those of sweeps and pipelines.
const UNSUPPORTED: [&str; 14] = [
    "nodes",
    "launcher",
    "after",
    "spread",
    "name",
    "warn_before",
    "checkpoint_dir",
    "checkpoint_every_ms",
    "keep_checkpoints",
    "resume_from",
    "stall_timeout_ms",
    "keep",
    "no_keep",
    "dev",
];

/// Subcommands, and words that users may take for one.
const COMMAND_WORDS: &str =
    "list show open stop delete start restart create status ls ps rm remove logs ssh help";

#[derive(Debug, Args)]
pub(super) struct StartArgs {
    /// Workspace to start or create
    #[arg(value_name = "NAME", default_value = DEFAULT_WORKSPACE)]
    pub workspace: String,
    /// Development environment [default: jupyter]
    #[arg(long, value_name = "IDE", value_parser = PossibleValuesParser::new(["jupyter", "vscode"]).map(|name| parse_ide(&name)))]
    pub ide: Option<Ide>,
    /// Stop the workspace once it has been idle for this long [default and maximum: the policy's]
    #[arg(long = "idle-timeout", value_name = "TIME", value_parser = parse::duration_ms)]
    pub idle_timeout_ms: Option<u64>,
    /// Time between saves of the folder [default: 1m]
    #[arg(long = "save-every", value_name = "TIME", value_parser = parse::duration_ms)]
    pub save_every_ms: Option<u64>,
    /// Drop the data sets, volumes and secrets of the last start
    #[arg(long)]
    pub reset_inputs: bool,
    #[command(flatten)]
    pub flags: RunArgs,
}

fn parse_ide(name: &str) -> Ide {
    match name {
        "vscode" => Ide::Vscode,
        _ => Ide::Jupyter,
    }
}

/// Rewords the flags of `platform run`, and hides those that do not apply.
pub(super) fn adapt_run_arg(arg: Arg) -> Arg {
    let is_for_many_runs = matches!(
        arg.get_help_heading(),
        Some("Arrays and sweeps" | "Pipeline")
    );
    match arg.get_id().as_str() {
        "command" => arg.trailing_var_arg(false).last(true).hide(true),
        "detach" => arg.help("Do not wait; get the link with `platform dev open`"),
        "allow_restart" => arg
            .help("Let the scheduler time-slice or move the workspace, which restarts its kernels")
            .help_heading("Scheduling"),
        id if is_for_many_runs || UNSUPPORTED.contains(&id) => arg.hide(true),
        _ => arg,
    }
}

impl StartArgs {
    pub fn check(&self) -> Result<(), Failure> {
        // A mistyped command must not create a workspace, which would hold a GPU.
        let name = self.workspace.as_str();
        if name.ends_with(".py") || name.ends_with(".ipynb") {
            return Err(Failure::usage(format!("{name} is a file, not the name of a workspace")).hint(format!("edit it after `platform dev`, or run it locally with: platform run --dev {name}")));
        }
        if COMMAND_WORDS.split(' ').any(|word| word == name) {
            return Err(Failure::usage(format!("`{name}` cannot be the name of a workspace")).allowed("`platform dev [NAME]` to start one, or list, show, open, stop or delete directly after `dev`"));
        }
        let (flags, saving) = (&self.flags, &self.flags.saving);
        let unsupported = [
            ("a command", !flags.command.is_empty()),
            ("--nodes or --spread", flags.nodes > Some(1) || flags.spread),
            ("--launcher", flags.launcher.is_some()),
            ("--after", !flags.after.is_empty()),
            ("--name", flags.name.is_some()),
            ("--warn-before", flags.warn_before.is_some()),
            ("--dev", flags.dev),
            (
                "flags for arrays or sweeps",
                flags.array.is_some() || flags.sweep.is_some(),
            ),
            (
                "flags for pipelines",
                flags.pipeline.fresh || !flags.pipeline.arguments.is_empty(),
            ),
            (
                "flags for checkpoints, stalls or outputs",
                !LaunchOptions {
                    allow_restart: false,
                    ..saving.clone().options()
                }
                .is_default(),
            ),
        ];
        match unsupported.iter().find(|(_, is_given)| *is_given) {
            Some((what, _)) => Err(Failure::usage(format!("a workspace does not take {what}"))
                .hint("see `platform dev --help`")),
            None => Ok(()),
        }
    }

    /// Lists the local folder and builds the spec. With the spec of the `last` start, only the packages are new.
    pub fn prepare(&self, last: Option<RunSpec>) -> Result<PreparedRun, Failure> {
        let command: Vec<String> = WORKSPACE_COMMAND.map(str::to_owned).into();
        let mut prepared = prepare(
            RunArgs {
                command: command.clone(),
                ..self.flags.clone()
            },
            true,
        )?;
        let local = prepared.spec;
        prepared.spec = match last {
            Some(last) => RunSpec {
                requirements_path: local.requirements_path,
                ..self.apply_to(last)?
            },
            // Leave out what platform.toml says about training jobs.
            None => RunSpec {
                name: format!("workspace {}", self.workspace),
                command,
                nodes: 1,
                spread: false,
                warning: None,
                time_limit_ms: self.flags.time_limit_ms,
                total_time_limit_ms: self.flags.total_time_limit_ms,
                retries: self.flags.retries.unwrap_or(0),
                launch: LaunchOptions {
                    allow_restart: self.flags.saving.allow_restart,
                    shm_size_mib: local.launch.shm_size_mib,
                    data: local.launch.data,
                    volumes: local.launch.volumes,
                    ..LaunchOptions::default()
                },
                ..local
            },
        };
        Ok(prepared)
    }

    /// Changes the spec of the last start by the flags.
    pub fn apply_to(&self, mut last: RunSpec) -> Result<RunSpec, Failure> {
        last.requirements_path
            .take_if(|_| self.flags.no_requirements);
        // Other flags only add inputs, so a deleted one would keep the owner from the saved files.
        if self.reset_inputs {
            last.launch.data.clear();
            last.launch.volumes.clear();
            last.secrets.clear();
        }
        last.command = WORKSPACE_COMMAND.map(str::to_owned).into();
        apply_flags(last, self.flags.clone())
    }
}
