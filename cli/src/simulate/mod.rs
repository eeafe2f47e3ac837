//! `platform simulate`: replays the cluster's history or a trace through the scheduler.

mod assumptions;
pub mod history;
mod placement;
mod proposal;
mod queue;
pub mod report;
mod sacct;

use clap::{Args, Subcommand};
use cli_client::{Global, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome};
use placement::Placement;
use queue::Queue;
use std::path::PathBuf;

const HISTORY_EXAMPLES: &str = "\
With --history, the actual results are compared with a replay under the current quotas and, with --quotas, \
under the proposed ones. A second table shows what each queue order would have given. \
The replay runs locally, not on the coordinator. The file is TOML:
  [[quota]]      # replaces the tenant's quota in the pool
  tenant = \"nlp\"
  pool = \"default\"
  gpus = 64      # also limit and lend, as in `platform quotas set`
  [[tenant]]
  name = \"nlp\"
  weight = 2
  [[pool]]
  name = \"default\"
  order = \"shortest-predicted\"  # and: age_bound = \"24h\"
  [policy]
  minimum_run = \"30s\"            # and: reservation_after, fair_share_half_life

Examples:
  platform simulate --history 30d
  platform simulate --history 30d --quotas proposed.toml --json

  sacct --allusers --duplicates --parsable2 --starttime now-30days --format \\
      JobID,Account,Partition,Submit,Eligible,Start,End,Timelimit,AllocTRES \\
      > jobs.txt
  platform simulate --sacct jobs.txt --add-gpus 8";

/// Arguments of `platform simulate`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, arg_required_else_help = true, after_help = HISTORY_EXAMPLES)]
pub struct Simulate {
    /// Trace to replay instead of the history
    #[command(subcommand)]
    pub trace: Option<Trace>,
    /// Replay the runs since this time: 30d, 12h, 2026-11-01 (the platform's time zone)
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    pub history: Option<String>,
    /// TOML file of proposed quotas and settings to compare with the current ones
    #[arg(long, value_name = "FILE", requires = "history")]
    pub quotas: Option<PathBuf>,
    #[command(flatten)]
    pub slurm: sacct::Sacct,
}

/// Subcommands of `platform simulate` that replay a trace.
#[derive(Debug, Subcommand)]
pub enum Trace {
    /// Place the pods of a trace on a cluster, in order of arrival
    Placement(Placement),
    /// Replay a trace through the queueing policy and report wait times
    Queue(Queue),
}

/// Runs `platform simulate`, which replays past runs or a workload trace through the scheduler.
pub async fn run(global: &Global, printer: &Printer, args: Simulate) -> Outcome {
    if let Some(path) = &args.slurm.sacct {
        return sacct::run(printer, path, &args.slurm);
    }
    match (args.trace, args.history) {
        (Some(Trace::Placement(args)), _) => placement::run(printer, &args),
        (Some(Trace::Queue(args)), _) => queue::run(printer, &args),
        (None, Some(since)) => {
            history::run(&global.client()?, printer, &since, args.quotas.as_deref()).await
        }
        (None, None) => Err(Failure::usage(
            "nothing to simulate: specify --history, --sacct, or a subcommand such as `queue`",
        )
        .hint("platform simulate --history 30d")),
    }
}
