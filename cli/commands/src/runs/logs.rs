//! `platform runs logs`: prints or follows the log of a run.

use super::attach::{self as watch, FollowOptions, ReadUntil, log_path};
use clap::Args;
use cli_client::{Client, describe_transport_error, parse};
use cli_output::Printer;
use cli_output::escapes::EscapeFilter;
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::tables::plain;
use http_body_util::BodyExt;
use platform_proto::http::RunView;

const EXAMPLES: &str = "\
Examples:
  # print the log so far
  platform logs run-17

  # follow the log, and exit with the run's exit code
  platform logs -f run-17

  # save the log without terminal escapes (--raw keeps them)
  platform logs run-17 > run.log";

/// `platform runs logs`.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct Logs {
    /// Run: run-17, or 17
    #[arg(value_name = "RUN", value_parser = parse::run_id)]
    pub run: String,
    /// Follow the log until the run ends, and exit with its exit code
    #[arg(long, short)]
    pub follow: bool,
    /// Attempt number [default: the last]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub attempt: Option<u32>,
    /// Node rank in a multi-node run
    #[arg(
        long = "node-rank",
        alias = "member",
        value_name = "RANK",
        default_value_t = 0
    )]
    pub member: u32,
    /// Keep terminal escapes as the workload wrote them
    #[arg(long)]
    pub raw: bool,
}

/// Prints a run's log so far, or follows it with `--follow`.
pub async fn run(client: &Client, printer: &Printer, args: Logs) -> Outcome {
    match args.follow {
        true => follow(client, printer, &args, false).await,
        false => print(client, printer, &args).await,
    }
}

/// Attaches to a run and follows its state, metrics and log.
pub async fn attach(client: &Client, printer: &Printer, run: String, rank: u32) -> Outcome {
    let args = Logs {
        run,
        member: rank,
        ..Logs::default()
    };
    follow(client, printer, &args, true).await
}

/// Prints the log so far. An interrupted download resumes at its last byte offset.
pub async fn print(client: &Client, printer: &Printer, args: &Logs) -> Outcome {
    let mut strip = EscapeFilter::new(printer.out.on);
    let (mut offset, mut retries, mut last) = (0u64, 0, b'\n');
    loop {
        let mut body = client
            .stream(&log_path(
                &args.run,
                args.attempt,
                args.member,
                offset,
                ReadUntil::Now,
            ))
            .await?;
        let interruption = loop {
            match body.frame().await {
                None => break None,
                Some(Err(error)) => break Some(describe_transport_error(&error)),
                Some(Ok(frame)) => {
                    let Ok(chunk) = frame.into_data() else {
                        continue;
                    };
                    offset += chunk.len() as u64;
                    let shown = if args.raw {
                        chunk.to_vec()
                    } else {
                        strip.push(&chunk)
                    };
                    last = shown.last().copied().unwrap_or(last);
                    printer.bytes(&shown);
                }
            }
        };
        match interruption {
            None => break,
            Some(reason) if retries >= 5 => {
                return Err(Failure::unavailable(format!(
                    "the log download was interrupted at byte {offset}: {reason}"
                )));
            }
            Some(_) => retries += 1,
        }
    }
    if printer.live && last != b'\n' {
        printer.bytes(b"\n");
    }
    if offset == 0
        && let Ok(run) = client
            .get::<RunView>(&format!("/v1/runs/{}", args.run))
            .await
    {
        explain_empty_log(printer, &run);
    }
    Ok(exit::DONE)
}

fn explain_empty_log(printer: &Printer, run: &RunView) {
    if let Some(reason) = empty_log_reason(run) {
        printer.note(&reason);
    }
}

fn empty_log_reason(run: &RunView) -> Option<String> {
    let (id, state) = (&run.id, &run.state);
    if let Some(cause) = &run.detail
        && state == "failed"
        && run.attempts.is_empty()
    {
        return Some(format!("{id} has no log: it {}", plain(cause)));
    }
    if let Some(unsent) = run.unsent.first() {
        return Some(format!(
            "{id} has no stored log: it printed nothing, or node {} has not uploaded it",
            plain(&unsent.node)
        ));
    }
    let detail = run
        .detail
        .as_deref()
        .filter(|_| state == "queued" || run.hold.is_some());
    let detail = detail
        .map(|detail| format!(" ({})", plain(detail)))
        .unwrap_or_default();
    let is_waiting = run.attempts.is_empty() && run.ended_us.is_none();
    is_waiting.then(|| {
        format!(
            "{id} is {state}{detail} and has written nothing yet; see why with: platform runs explain {id}"
        )
    })
}

/// Follows the log and returns the run's exit code. With `is_attach`, also shows state changes and metrics.
async fn follow(client: &Client, printer: &Printer, args: &Logs, is_attach: bool) -> Outcome {
    let run: RunView = client.get(&format!("/v1/runs/{}", args.run)).await?;
    if !is_attach {
        explain_empty_log(printer, &run);
    }
    let follow = FollowOptions {
        uploaded: None,
        attempt: args.attempt,
        rank: args.member,
        raw: args.raw,
        summary: is_attach,
        is_attach,
    };
    watch::attach(client, printer, run, follow).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn explains_empty_log_of_queued_run() {
        assert_eq!(
            empty_log_reason(&fixtures::waiting()).as_deref(),
            Some(
                "run-18 is queued (waits for capacity) and has written nothing yet; see why with: platform runs explain run-18"
            )
        );
        assert_eq!(empty_log_reason(&fixtures::run()), None);
    }
}
