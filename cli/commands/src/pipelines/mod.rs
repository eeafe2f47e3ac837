//! `platform pipelines`: runs, inspects, stops and schedules pipelines.

pub mod schedule;

use super::runs::cancel::{self, Cancel};
use super::runs::logs::{self, Logs};
use crate::runs::submit;
use crate::runs::submit::args::RunArgs;
use crate::support::alerts;
use clap::{Args, Subcommand};
use cli_client::{Client, Global, parse, with_query};
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::{Printer, amounts};
use cli_views::graph;
use platform_proto::http::{PipelineList, PipelineView};
use schedule::ScheduleArgs;
use std::path::PathBuf;

const RUN_EXAMPLES: &str = "\
Examples:
  # the pipeline in this file
  platform pipelines run nightly.py

  platform pipelines run flows.py:nightly --param day=2026-11-01

  # without the cache
  platform pipelines run nightly.py --fresh

  # locally, in one process
  platform pipelines run nightly.py --dev

The flags are those of `platform run`. Steps get the same packages, pool, image, secrets, variables and tags, and request \
their own devices. Arguments of the script itself go after `--`.";

/// `platform pipelines`.
#[derive(Debug, Subcommand)]
pub enum Pipelines {
    /// List pipeline runs, newest first
    List {
        /// Only runs of this pipeline
        #[arg(value_name = "NAME")]
        name: Option<String>,
        /// Maximum number of runs
        #[arg(long, value_name = "N", default_value_t = 20)]
        limit: u32,
    },
    /// Show a pipeline's steps with durations, costs and cache hits
    Show {
        /// The pipeline run.
        #[command(flatten)]
        which: PipelineSelector,
        /// List every step, even those of a large `map`
        #[arg(long)]
        all: bool,
        /// Also write the step graph to an SVG file
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Print or follow the log of a pipeline or one of its steps
    Logs {
        /// The pipeline run.
        #[command(flatten)]
        which: PipelineSelector,
        /// Function or run name of a step; if several match, selects the first that failed, or else the last match
        #[arg(long, value_name = "NAME")]
        step: Option<String>,
        /// Follow the log until the run ends, and exit with its exit code
        #[arg(long, short)]
        follow: bool,
    },
    /// Run a pipeline and follow its progress
    #[command(after_help = RUN_EXAMPLES, mut_arg("command", |arg| arg.trailing_var_arg(false).help("FILE.py, or FILE.py:NAME to select one of several pipelines in the file")))]
    Run(Box<RunArgs>),
    /// Stop a pipeline and its steps
    Stop {
        /// The pipeline run.
        #[command(flatten)]
        which: PipelineSelector,
        /// Reason, for the audit log
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Skip the confirmation
        #[arg(long, short)]
        yes: bool,
        /// Show what would be stopped, without stopping it
        #[arg(long)]
        dry_run: bool,
    },
    /// Schedule a pipeline (same as `platform schedule`)
    Schedule(Box<ScheduleArgs>),
}

/// Selects a pipeline run.
#[derive(Debug, Args)]
pub struct PipelineSelector {
    /// Run id (run-17), or a pipeline name for its latest run
    #[arg(value_name = "PIPELINE")]
    pipeline: String,
}

/// Runs a `platform pipelines` subcommand.
pub async fn run(global: &Global, printer: &Printer, command: Pipelines) -> Outcome {
    match command {
        Pipelines::Run(mut args) => {
            args.pipeline.is_required = true;
            submit::run(global, printer, *args).await
        }
        Pipelines::Schedule(args) => schedule::run(global, printer, *args).await,
        Pipelines::List { name, limit } => {
            let client = &global.client()?;
            let list = list(client, name, limit).await?;
            printer.result(&list, |paint| {
                cli_views::pipelines(&list.pipelines, amounts::now_us(), paint)
            })?;
            alerts::print_summary(client, printer).await;
            Ok(exit::DONE)
        }
        Pipelines::Show {
            which: selector,
            all,
            svg,
        } => {
            let pipeline = selector.find(&global.client()?).await?;
            let now_us = amounts::now_us();
            printer.result(&pipeline, |paint| {
                cli_views::pipeline(&pipeline, all, now_us, paint)
            })?;
            if let Some(path) = svg {
                std::fs::write(&path, graph::svg(&pipeline, now_us))
                    .map_err(on_path("write", &path))?;
                printer.note(&format!("wrote the step graph to {}", path.display()));
            }
            Ok(exit::DONE)
        }
        Pipelines::Logs {
            which: selector,
            step,
            follow,
        } => {
            let client = &global.client()?;
            let pipeline = selector.find(client).await?;
            let run = match step {
                Some(step) => step_run(&pipeline, &step)?,
                None => pipeline.run.id,
            };
            logs::run(
                client,
                printer,
                Logs {
                    run,
                    follow,
                    ..Logs::default()
                },
            )
            .await
        }
        Pipelines::Stop {
            which: selector,
            reason,
            yes,
            dry_run,
        } => {
            let client = &global.client()?;
            let runs = vec![selector.find(client).await?.run.id];
            cancel::run(
                client,
                printer,
                Cancel {
                    runs,
                    reason,
                    yes,
                    dry_run,
                },
            )
            .await
        }
    }
}

async fn list(client: &Client, name: Option<String>, limit: u32) -> Result<PipelineList, Failure> {
    let query = [("name", name), ("limit", Some(limit.to_string()))];
    client.get(&with_query("/v1/pipelines", &query)).await
}

impl PipelineSelector {
    async fn find(self, client: &Client) -> Result<PipelineView, Failure> {
        let name = self.pipeline;
        let id = match parse::run_id(&name) {
            Ok(id) => id,
            Err(_) => match list(client, Some(name.clone()), 1).await?.pipelines.pop() {
                Some(newest) => newest.run.id,
                None => {
                    return Err(
                        Failure::not_found(format!("no runs found for pipeline `{name}`"))
                            .hint("list pipelines with: platform pipelines list"),
                    );
                }
            },
        };
        client.get(&format!("/v1/pipelines/{id}")).await
    }
}

fn step_run(pipeline: &PipelineView, name: &str) -> Result<String, Failure> {
    let mut matching = pipeline
        .steps
        .iter()
        .filter(|step| step.function == name || step.name == name);
    let failed = matching.clone().find(|step| step.state == "failed");
    let step = failed.or_else(|| matching.next_back()).ok_or_else(|| {
        let functions: std::collections::BTreeSet<&str> = pipeline
            .steps
            .iter()
            .map(|step| step.function.as_str())
            .collect();
        Failure::not_found(format!("{} has no step `{name}`", pipeline.run.id))
            .allowed(Vec::from_iter(functions).join(", "))
    })?;
    Ok(step.run.clone())
}
