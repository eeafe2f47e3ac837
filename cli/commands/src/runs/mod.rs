//! `platform runs`: the subcommands that list, inspect, follow and cancel runs.

mod annotate;
pub mod artifacts;
pub mod attach;
pub mod cancel;
mod changes;
pub mod decisions;
pub(crate) mod download_code;
pub mod exec;
mod justify;
pub mod list;
pub mod logs;
mod plot;
pub mod rerun;
mod share;
mod show;
mod stacks;
pub mod submit;
mod wait;

pub use list::compare;

use crate::deletion::{self, Delete, Restore, RunTarget};
use cancel::Cancel;
use clap::Subcommand;
use cli_client::{Client, is_array, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome};
use download_code::DownloadCode;
use justify::Justify;
use list::{List, list};
use logs::Logs;
use plot::Plot;
use show::{explain, show};

/// `platform runs`.
#[derive(Debug, Subcommand)]
pub enum Runs {
    /// List running, queued and finished runs, newest first
    List(List),
    /// Show a run's plan, devices, metrics, artifacts and cost
    Show {
        /// Run or array: run-17, or 17, array-17
        #[arg(value_name = "RUN", value_parser = parse::run_or_array)]
        run: String,
    },
    /// Print or follow the log of a run
    Logs(Logs),
    /// Follow a run's state, metrics and log; Ctrl-C detaches
    Attach {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
        /// Node rank whose log to show
        #[arg(
            long = "node-rank",
            alias = "member",
            value_name = "RANK",
            default_value_t = 0
        )]
        member: u32,
    },
    /// Cancel runs; more than one needs --yes or a confirmation
    Cancel(Cancel),
    /// Change the priority or time limits of queued and running runs
    Update(changes::Update),
    /// Keep runs from starting until they are released
    Hold(changes::Hold),
    /// Remove the hold from runs
    Release(changes::Release),
    /// Add, change or remove tags of runs
    Tag(annotate::Tag),
    /// Change the name of a run
    Rename(annotate::Rename),
    /// Write, print or remove the note on a run
    Note(annotate::Note),
    /// Delete ended runs; they can be restored for a week
    Delete(Delete<RunTarget>),
    /// Restore deleted runs
    Restore(Restore<RunTarget>),
    /// Give a reason for idle GPUs, so that the run is not stopped
    Justify(Justify),
    /// Explain why a run is waiting and what would start it
    Explain {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
    },
    /// Print the Python stack of every rank of a running run
    Stacks {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
    },
    /// Download the code that a run was submitted with
    DownloadCode(DownloadCode),
    /// List the scheduling decisions about a run
    Decisions {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
    },
    /// Compare the parameters, metrics and cost of runs
    Compare {
        /// Two or more runs, or one array
        #[arg(value_name = "RUN", value_parser = parse::run_or_array, required = true)]
        runs: Vec<String>,
    },
    /// Plot the metrics of runs in the terminal
    Plot(Plot),
    /// Let your tenant read runs that you tracked outside the platform
    Share(share::Selection),
    /// Make runs that you tracked outside the platform private
    Unshare(share::Selection),
    /// Wait for runs to end; exit with the first non-zero exit code
    Wait {
        /// Runs and arrays
        #[arg(value_name = "RUN", value_parser = parse::run_or_array, required = true)]
        runs: Vec<String>,
        /// Maximum time to wait; exits with 6 on timeout
        #[arg(long = "timeout", value_name = "TIME", value_parser = parse::duration_ms)]
        timeout_ms: Option<u64>,
    },
}

/// Runs a `platform runs` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Runs) -> Outcome {
    match command {
        Runs::List(args) => list(client, printer, args).await,
        Runs::Show { run } => show(client, printer, &run).await,
        Runs::Logs(args) => logs::run(client, printer, args).await,
        Runs::Attach { run, member } => logs::attach(client, printer, run, member).await,
        Runs::Cancel(args) => cancel::run(client, printer, args).await,
        Runs::Update(args) => changes::update(client, printer, args).await,
        Runs::Hold(args) => changes::hold(client, printer, args).await,
        Runs::Release(args) => changes::release(client, printer, args).await,
        Runs::Tag(args) => annotate::tag(client, printer, args).await,
        Runs::Rename(args) => annotate::rename(client, printer, args).await,
        Runs::Note(args) => annotate::note(client, printer, args).await,
        Runs::Delete(args) => deletion::delete(client, printer, args).await,
        Runs::Restore(args) => deletion::restore(client, printer, args).await,
        Runs::Justify(args) => justify::run(client, printer, args).await,
        Runs::Explain { run } => explain(client, printer, &run).await,
        Runs::Stacks { run } => stacks::run(client, printer, &run).await,
        Runs::DownloadCode(args) => download_code::run(client, printer, args).await,
        Runs::Decisions { run } => decisions::list_for_run(client, printer, &run).await,
        Runs::Compare { runs } => match runs.as_slice() {
            [one] if !is_array(one) => {
                Err(Failure::usage(format!("nothing to compare {one} with"))
                    .allowed("two or more runs, or an array"))
            }
            runs => compare(client, printer, runs).await,
        },
        Runs::Share(args) => share::run(client, printer, args, false).await,
        Runs::Unshare(args) => share::run(client, printer, args, true).await,
        Runs::Plot(args) => plot::run(client, printer, args).await,
        Runs::Wait { runs, timeout_ms } => wait::wait(client, printer, &runs, timeout_ms).await,
    }
}
