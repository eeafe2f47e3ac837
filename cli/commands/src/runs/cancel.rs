//! `platform runs cancel`: stops runs and arrays of runs.

use clap::Args;
use cli_client::{Client, is_array, parse, run_path};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use platform_proto::http::{ArrayView, CancelRequest, RunList, RunView};
use serde::Serialize;

/// `platform runs cancel`.
#[derive(Debug, Args)]
pub struct Cancel {
    /// Runs and arrays
    #[arg(value_name = "RUN", value_parser = parse::run_or_array, required = true)]
    pub runs: Vec<String>,
    /// Reason, for the audit log
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Skip the confirmation
    #[arg(long, short)]
    pub yes: bool,
    /// Show what would be stopped, without stopping it
    #[arg(long)]
    pub dry_run: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum CancelResponse {
    Run(Box<RunView>),
    Array(Box<ArrayView>),
}

/// Cancels runs. Cancelling an ended run succeeds, so the command is idempotent.
pub async fn run(client: &Client, printer: &Printer, args: Cancel) -> Outcome {
    if args.dry_run {
        return preview(client, printer, &args.runs).await;
    }
    let runs = &args.runs;
    let arrays = runs.iter().any(|run| is_array(run));
    if (arrays || runs.len() > 1) && !args.yes {
        let question = if arrays {
            format!("stop every run of {}?", runs.join(" "))
        } else {
            format!("stop {} runs: {}?", runs.len(), runs.join(" "))
        };
        printer.confirm(&question)?;
    }
    let request = CancelRequest {
        reason: args.reason,
    };
    let mut code = exit::DONE;
    for run in runs {
        match stop(client, run, &request).await {
            Ok(stopped) if printer.json => printer.event(&stopped)?,
            Ok(CancelResponse::Run(view)) => {
                printer.text(&format!("{} {}", view.id, printer.out.state(&view.state)));
            }
            Ok(CancelResponse::Array(view)) => {
                printer.text(&format!("{} {}", view.id, cli_views::array_progress(&view)));
            }
            // Continue with the remaining runs.
            Err(failure) => {
                printer.failure(&failure);
                code = code.max(failure.exit);
            }
        }
    }
    Ok(code)
}

async fn stop(
    client: &Client,
    run: &str,
    request: &CancelRequest,
) -> Result<CancelResponse, Failure> {
    let path = format!("{}/cancel", run_path(run));
    Ok(if is_array(run) {
        CancelResponse::Array(client.post(&path, request).await?)
    } else {
        CancelResponse::Run(client.post(&path, request).await?)
    })
}

/// Prints the runs and arrays that would be stopped.
async fn preview(client: &Client, printer: &Printer, runs: &[String]) -> Outcome {
    let mut list = RunList {
        runs: Vec::new(),
        arrays: Vec::new(),
        next: None,
        notice: None,
    };
    for run in runs {
        if is_array(run) {
            list.arrays.push(client.get(&run_path(run)).await?);
        } else {
            list.runs.push(client.get(&run_path(run)).await?);
        }
    }
    list.runs.retain(|run| run.ended_us.is_none());
    list.arrays.retain(|array| array.ended_us.is_none());
    let is_empty = list.runs.is_empty() && list.arrays.is_empty();
    printer.finish(&list, |paint| match is_empty {
        true => "none of these runs is active\n".to_owned(),
        false => format!(
            "these runs would be stopped\n{}",
            cli_views::runs(&list, amounts::now_us(), paint)
        ),
    })
}
