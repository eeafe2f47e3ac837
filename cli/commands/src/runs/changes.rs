//! `platform runs update`, `hold` and `release`: change runs and arrays after their submission.

use clap::{ArgGroup, Args};
use cli_client::parse::priorities::{self, Priority};
use cli_client::{Client, is_array, parse, run_path};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::plain;
use platform_proto::http::{
    HoldRunRequest, ReleaseRunRequest, RunChangeResponse, UpdateRunRequest,
};
use serde::Serialize;

/// The runs to change.
#[derive(Debug, Args)]
struct Targets {
    /// Runs and arrays: run-17, or 17, array-17
    #[arg(value_name = "RUN", value_parser = parse::run_or_array, required = true)]
    runs: Vec<String>,
    /// Check the change and show its effects, without making it
    #[arg(long)]
    dry_run: bool,
}

/// `platform runs update`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("changes").required(true).multiple(true),
    override_usage = "platform runs update <OPTIONS> <RUN>...",
    after_help = "\
Examples:
  platform runs update run-17 --time-limit 12h
  platform runs update array-20 --priority low

A running attempt that is already past its new time limit stops at once."
)]
pub struct Update {
    /// New priority: low, normal, high or another class of the policy, or -100 to 100
    #[arg(long, group = "changes", value_name = "CLASS|N", allow_negative_numbers = true, value_parser = priorities::priority)]
    priority: Option<Priority>,
    /// New maximum runtime of each attempt, counted from its start: 2h, 90m
    #[arg(long = "time-limit", group = "changes", value_name = "TIME", value_parser = parse::duration_ms)]
    time_limit_ms: Option<u64>,
    /// New maximum runtime of all attempts together: 12h
    #[arg(long = "total-time-limit", group = "changes", value_name = "TIME", value_parser = parse::duration_ms)]
    total_time_limit_ms: Option<u64>,
    #[command(flatten)]
    targets: Targets,
}

/// `platform runs hold`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  platform runs hold run-17 run-18
  platform runs hold array-20 --reason \"the labels are being fixed\"

A running attempt continues; the hold only prevents another one.")]
pub struct Hold {
    /// Reason, shown with the run
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    #[command(flatten)]
    targets: Targets,
}

/// `platform runs release`.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  platform runs release run-17 array-20

Only an administrator can release a run that an administrator has put on hold.")]
pub struct Release {
    #[command(flatten)]
    targets: Targets,
}

/// The last segment of an operation's path, and the words for its results.
struct Operation {
    path: &'static str,
    changed: &'static str,
    unchanged: &'static str,
}

const UPDATE: Operation = Operation {
    path: "update",
    changed: "updated",
    unchanged: "already has these settings",
};
const HOLD: Operation = Operation {
    path: "hold",
    changed: "held",
    unchanged: "is already on hold",
};
const RELEASE: Operation = Operation {
    path: "release",
    changed: "released",
    unchanged: "is not on hold",
};

pub async fn update(client: &Client, printer: &Printer, args: Update) -> Outcome {
    let (priority, priority_class) = args.priority.map(Priority::split).unzip();
    let priority_class = priority_class.flatten();
    let request = UpdateRunRequest {
        priority: priority.filter(|_| priority_class.is_none()),
        priority_class,
        time_limit_ms: args.time_limit_ms,
        total_time_limit_ms: args.total_time_limit_ms,
        dry_run: args.targets.dry_run,
    };
    UPDATE
        .send(client, printer, &args.targets.runs, &request)
        .await
}

pub async fn hold(client: &Client, printer: &Printer, args: Hold) -> Outcome {
    let request = HoldRunRequest {
        reason: args.reason,
        dry_run: args.targets.dry_run,
    };
    HOLD.send(client, printer, &args.targets.runs, &request)
        .await
}

pub async fn release(client: &Client, printer: &Printer, args: Release) -> Outcome {
    let request = ReleaseRunRequest {
        dry_run: args.targets.dry_run,
    };
    RELEASE
        .send(client, printer, &args.targets.runs, &request)
        .await
}

impl Operation {
    /// Sends the request for every id, also after a failure, and returns the highest exit code.
    async fn send(
        &self,
        client: &Client,
        printer: &Printer,
        ids: &[String],
        request: &(impl Serialize + Sync),
    ) -> Outcome {
        let mut code = exit::DONE;
        for id in ids {
            let path = format!("{}/{}", run_path(id), self.path);
            let result: Result<RunChangeResponse, Failure> = client.post(&path, request).await;
            match result {
                Ok(response) if printer.json => printer.event(&response)?,
                Ok(response) => {
                    printer.text(&self.describe(&response));
                    for warning in &response.warnings {
                        printer.note(&format!("warning: {}", plain(warning)));
                    }
                }
                Err(failure) => {
                    printer.failure(&failure);
                    code = code.max(failure.exit);
                }
            }
        }
        Ok(code)
    }

    fn describe(&self, response: &RunChangeResponse) -> String {
        let id = plain(&response.id);
        let would = if response.dry_run { "would be " } else { "" };
        match response.changed {
            0 => format!("{id} {}", self.unchanged),
            count if is_array(&id) => format!("{id}: {count} of its runs {would}{}", self.changed),
            _ => format!("{id} {would}{}", self.changed),
        }
    }
}
