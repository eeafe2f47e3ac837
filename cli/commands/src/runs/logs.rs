//! `platform runs logs`: what a run wrote, until now or until it ends.

use super::attach::{self as watch, Follow, Until, log_path};
use clap::Args;
use cli_client::{Client, parse, why_silent};
use cli_output::Printer;
use cli_output::escapes::Strip;
use cli_output::failure::{Failure, Outcome, exit};
use http_body_util::BodyExt;
use platform_proto::http::RunView;

const EXAMPLES: &str = "\
Examples:
  # what it has written until now
  platform logs run-17

  # and what it writes from here on; exits with its exit code
  platform logs -f run-17

  # exactly the bytes, less terminal escapes (--raw keeps those too)
  platform logs run-17 > run.log";

/// `platform runs logs`.
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = EXAMPLES)]
pub struct Logs {
    /// Run: run-17, or 17
    #[arg(value_name = "RUN", value_parser = parse::run_id)]
    pub run: String,
    /// Go on until the run ends; exits with its exit code
    #[arg(long, short)]
    pub follow: bool,
    /// Which try [default: the last]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub attempt: Option<u32>,
    /// Which member of the gang
    #[arg(long = "node-rank", alias = "member", value_name = "RANK", default_value_t = 0)]
    pub member: u32,
    /// Keep terminal escapes as the workload wrote them
    #[arg(long)]
    pub raw: bool,
}

/// Prints the log of a run until now, or with --follow until its end.
pub async fn run(client: &Client, printer: &Printer, args: Logs) -> Outcome {
    match args.follow {
        true => follow(client, printer, &args, false).await,
        false => print(client, printer, &args).await,
    }
}

/// `platform runs attach`.
pub async fn attach(client: &Client, printer: &Printer, run: String, member: u32) -> Outcome {
    let wanted = Logs {
        run,
        member,
        ..Logs::default()
    };
    follow(client, printer, &wanted, true).await
}

/// Prints what the log holds now. A connection that breaks is taken up at the byte it broke at.
pub async fn print(client: &Client, printer: &Printer, wanted: &Logs) -> Outcome {
    let mut strip = Strip::new(printer.out.on);
    let (mut offset, mut breaks, mut last) = (0u64, 0, b'\n');
    loop {
        let mut body = client
            .stream(&log_path(
                &wanted.run,
                wanted.attempt,
                wanted.member,
                offset,
                Until::Now,
            ))
            .await?;
        let broken = loop {
            match body.frame().await {
                None => break None,
                Some(Err(error)) => break Some(why_silent(&error)),
                Some(Ok(frame)) => {
                    let Ok(chunk) = frame.into_data() else {
                        continue;
                    };
                    offset += chunk.len() as u64;
                    let shown = if wanted.raw {
                        chunk.to_vec()
                    } else {
                        strip.push(&chunk)
                    };
                    last = shown.last().copied().unwrap_or(last);
                    printer.bytes(&shown);
                }
            }
        };
        match broken {
            None => break,
            Some(why) if breaks >= 5 => {
                return Err(Failure::unavailable(format!(
                    "the log broke off at byte {offset}: {why}"
                )));
            }
            Some(_) => breaks += 1,
        }
    }
    if printer.live && last != b'\n' {
        printer.bytes(b"\n");
    }
    if offset == 0
        && let Ok(run) = client
            .get::<RunView>(&format!("/v1/runs/{}", wanted.run))
            .await
    {
        tell_waiting(printer, &run);
    }
    Ok(exit::DONE)
}

/// A log is blank while its run waits, which nobody would know.
fn tell_waiting(printer: &Printer, run: &RunView) {
    if let Some(why) = why_blank(run) {
        printer.note(&why);
    }
}

fn why_blank(run: &RunView) -> Option<String> {
    let (id, state) = (&run.id, &run.state);
    let waits = run.attempts.is_empty() && run.ended_us.is_none();
    waits.then(|| {
        format!("{id} is {state} and has written nothing yet; why: platform runs explain {id}")
    })
}

/// Prints the log until the run ends, for who attaches with all else that befalls it; exits as the run did.
async fn follow(client: &Client, printer: &Printer, wanted: &Logs, attaches: bool) -> Outcome {
    let run: RunView = client.get(&format!("/v1/runs/{}", wanted.run)).await?;
    if !attaches {
        tell_waiting(printer, &run);
    }
    let follow = Follow {
        sent: None,
        attempt: wanted.attempt,
        member: wanted.member,
        raw: wanted.raw,
        summary: attaches,
        attaches,
    };
    watch::attach(client, printer, run, follow).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures;

    #[test]
    fn a_log_that_is_blank_because_its_run_waits_says_so() {
        assert_eq!(
            why_blank(&fixtures::waiting()).as_deref(),
            Some("run-18 is queued and has written nothing yet; why: platform runs explain run-18")
        );
        assert_eq!(why_blank(&fixtures::run()), None);
    }
}
