//! `platform runs`.

pub mod cancel;
mod code;
mod justify;
pub mod logs;
mod plot;
mod search;
mod share;
mod stacks;
mod wait;

use super::{Outcome, decisions};
use crate::client::{Client, is_array, run_path, with_query};
use crate::failure::{Failure, exit};
use crate::output::{Printer, amounts, views};
use crate::parse;
use cancel::Cancel;
use clap::{Args, Subcommand};
use justify::Justify;
use logs::Logs;
use platform_proto::http::{
    ArrayView, Explanation, FromBooks, RunList, RunView, TrackedList, TrackedRun,
};
use plot::Plot;
pub use search::compare;
use serde::Serialize;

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
        /// Which member's log
        #[arg(long, value_name = "RANK", default_value_t = 0)]
        member: u32,
    },
    /// Cancel runs; more than one needs --yes or a confirmation
    Cancel(Cancel),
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
    DownloadCode(code::DownloadCode),
    /// List the scheduling decisions about a run
    Decisions {
        /// Run: run-17, or 17
        #[arg(value_name = "RUN", value_parser = parse::run_id)]
        run: String,
    },
    /// Compare the parameters, metrics and cost of runs
    Compare {
        /// Runs, at least two, or an array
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
        /// Give up after so long, with exit code 6
        #[arg(long = "timeout", value_name = "TIME", value_parser = parse::duration_ms)]
        timeout_ms: Option<u64>,
    },
}

/// `platform runs list`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  platform runs list --where \"metrics.val_loss < 0.3 and tags.team = 'nlp'\" \\
      --sort metrics.val_loss

  # the best of a sweep first
  platform runs list --array array-17 --sort \"metrics.accuracy desc\"

Fields are metrics.NAME, params.NAME, tags.NAME, name, status, user, start_time. Texts stand in quotes.")]
pub struct List {
    /// Only these states: queued, running, failed, …
    #[arg(long, value_name = "STATE", value_parser = RUN_STATES)]
    pub state: Option<String>,
    /// Only this user's
    #[arg(long, value_name = "USER")]
    pub user: Option<String>,
    /// Only this tenant's
    #[arg(long, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// Only with this tag, of its submission or set by its script
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse::tag)]
    pub tag: Option<(String, String)>,
    /// The runs of this array, which is one line otherwise
    #[arg(long, value_name = "ARRAY", value_parser = parse::array_id)]
    pub array: Option<String>,
    /// How many
    #[arg(long, short = 'n', value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub limit: u32,
    /// Only older than this run; the page before ends by naming it
    #[arg(long, value_name = "RUN")]
    pub before: Option<String>,
    /// Only runs that have recorded this, with their metrics as columns
    #[arg(long = "where", value_name = "FILTER", conflicts_with_all = ["state", "user", "tenant", "tag", "tracked"])]
    pub filter: Option<String>,
    /// Sort by what runs have recorded: metrics.val_loss, or "metrics.accuracy desc"
    #[arg(long, value_name = "FIELDS", conflicts_with_all = ["state", "user", "tenant", "tag", "tracked"])]
    pub sort: Option<String>,
    /// What the SDK tracked, notebooks and laptops included
    #[arg(long, conflicts_with_all = ["state", "user", "tenant", "tag", "array"])]
    pub tracked: bool,
}

/// States that `runs list --state` takes.
const RUN_STATES: [&str; 9] = [
    "held",
    "queued",
    "assigned",
    "preparing",
    "running",
    "stopping",
    "succeeded",
    "failed",
    "cancelled",
];

/// Runs one of its subcommands.
pub async fn run(client: &Client, printer: &Printer, verb: Runs) -> Outcome {
    match verb {
        Runs::List(args) => list(client, printer, args).await,
        Runs::Show { run } => show(client, printer, &run).await,
        Runs::Logs(args) => logs::run(client, printer, args).await,
        Runs::Attach { run, member } => logs::attach(client, printer, run, member).await,
        Runs::Cancel(args) => cancel::run(client, printer, args).await,
        Runs::Justify(args) => justify::run(client, printer, args).await,
        Runs::Explain { run } => explain(client, printer, &run).await,
        Runs::Stacks { run } => stacks::run(client, printer, &run).await,
        Runs::DownloadCode(args) => code::run(client, printer, args).await,
        Runs::Decisions { run } => decisions::of_run(client, printer, &run).await,
        Runs::Compare { runs } => match runs.as_slice() {
            [one] if !is_array(one) => {
                Err(Failure::usage(format!("{one} alone cannot be compared"))
                    .allowed("two runs or more, or an array"))
            }
            runs => compare(client, printer, runs).await,
        },
        Runs::Share(args) => share::run(client, printer, args, false).await,
        Runs::Unshare(args) => share::run(client, printer, args, true).await,
        Runs::Plot(args) => plot::run(client, printer, args).await,
        Runs::Wait { runs, timeout_ms } => wait::wait(client, printer, &runs, timeout_ms).await,
    }
}

/// `platform runs list`.
pub async fn list(client: &Client, printer: &Printer, args: List) -> Outcome {
    if args.filter.is_some() || args.sort.is_some() {
        return search::list(client, printer, args).await;
    }
    if args.tracked {
        return list_tracked(client, printer, args.limit, args.before).await;
    }
    let query = [
        ("state", args.state),
        ("user", args.user),
        ("tenant", args.tenant),
        ("tag", args.tag.map(|(key, value)| format!("{key}={value}"))),
        ("collapse", args.array.is_none().then(|| "true".to_owned())),
        ("array", args.array),
        ("limit", Some(args.limit.to_string())),
        ("before", args.before),
    ];
    let list: RunList = client.get(&with_query("/v1/runs", &query)).await?;
    printer.result(&list, |paint| views::runs(&list, amounts::now_us(), paint))?;
    if let Some(notice) = &list.notice {
        printer.note(notice);
    }
    super::alerts::mention(client, printer).await;
    Ok(exit::DONE)
}

async fn list_tracked(
    client: &Client,
    printer: &Printer,
    limit: u32,
    before: Option<String>,
) -> Outcome {
    let query = [("limit", Some(limit.to_string())), ("before", before)];
    let list: FromBooks<TrackedList> = client.get(&with_query("/v1/tracking", &query)).await?;
    printer.report(&list, |paint| {
        views::tracked_list(&list.report, amounts::now_us(), paint)
    })?;
    Ok(exit::DONE)
}

/// A run as the scheduler knows it and as tracking does; either may be missing, not both.
#[derive(Debug, Serialize)]
struct Known {
    #[serde(skip_serializing_if = "Option::is_none")]
    run: Option<RunView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tracked: Option<TrackedRun>,
}

async fn known(client: &Client, run: &str) -> Result<Known, Failure> {
    // A short timeout for tracking, so that runs are shown while its database is down.
    let hurried = client.with_patience(std::time::Duration::from_millis(300));
    let (view_path, tracked_path) = (format!("/v1/runs/{run}"), format!("/v1/tracking/{run}"));
    let (view, tracked) = futures::join!(
        client.get::<RunView>(&view_path),
        hurried.get::<TrackedRun>(&tracked_path)
    );
    match (view, tracked) {
        (Ok(view), tracked) => Ok(Known {
            run: Some(view),
            tracked: tracked.ok(),
        }),
        // Nested runs and runs tracked elsewhere are unknown to the scheduler.
        (Err(failure), tracked) if matches!(failure.exit, exit::NOT_FOUND | exit::USAGE) => {
            let tracked = match tracked {
                Ok(tracked) => tracked,
                // Tracking is the only source for it, so ask again with the usual timeout.
                Err(_) => client.get(&tracked_path).await.map_err(|_| failure)?,
            };
            Ok(Known {
                run: None,
                tracked: Some(tracked),
            })
        }
        (Err(failure), _) => Err(failure),
    }
}

async fn show(client: &Client, printer: &Printer, run: &str) -> Outcome {
    if is_array(run) {
        let array: ArrayView = client.get(&run_path(run)).await?;
        printer.result(&array, |paint| views::array(&array, paint))?;
        return Ok(exit::DONE);
    }
    let known = known(client, run).await?;
    printer.result(&known, |paint| {
        views::run(
            known.run.as_ref(),
            known.tracked.as_ref(),
            amounts::now_us(),
            paint,
        )
    })?;
    Ok(exit::DONE)
}

async fn explain(client: &Client, printer: &Printer, run: &str) -> Outcome {
    let explanation: Explanation = client.get(&format!("/v1/runs/{run}/explain")).await?;
    printer.result(&explanation, |paint| {
        views::explanation(&explanation, amounts::now_us(), paint)
    })?;
    Ok(exit::DONE)
}
