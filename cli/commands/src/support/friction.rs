//! `platform friction`: reports the obstacles that users run into on the platform.

use clap::{Args, Subcommand};
use cli_client::{Client, parse, time_zone, with_query};
use cli_output::failure::{Outcome, exit};
use cli_output::{Printer, amounts};
use coordinator_reports::friction::FrictionReport;
use platform_proto::http::{FrictionCounting, ReportWithGaps};

const EXAMPLES: &str = "\
Examples:
  # this month
  platform friction

  # the last 7 days, with the affected users
  platform friction --since 7d --names";

/// `platform friction`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Friction {
    #[command(subcommand)]
    switch: Option<Switch>,
    /// Start time: 7d, 12h, 2026-11-01 [default: the start of the month]
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    since: Option<String>,
    /// End time [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text, requires = "since")]
    until: Option<String>,
    /// Show the names of affected users
    #[arg(long)]
    names: bool,
}

#[derive(Debug, PartialEq, Subcommand)]
enum Switch {
    /// Stop collecting friction events on the whole platform
    Off,
    /// Resume collecting friction events
    On,
}

/// Prints the report of errors and obstacles that users ran into, or turns their collection on or off.
pub async fn run(client: &Client, printer: &Printer, args: Friction) -> Outcome {
    if let Some(switch) = args.switch {
        let request = FrictionCounting {
            on: switch == Switch::On,
        };
        let counting: FrictionCounting = client.put("/v1/friction/counting", &request).await?;
        return printer.finish(&counting, |_| match counting.on {
            true => "friction event collection is on".to_owned(),
            false => "friction event collection is off; stored events remain until they expire"
                .to_owned(),
        });
    }
    let mut query = Vec::new();
    for (name, text) in [("since_us", &args.since), ("until_us", &args.until)] {
        if let Some(text) = text {
            let at_us = time_zone::timestamp_us(client, text, amounts::now_us()).await?;
            query.push((name, Some(at_us.to_string())));
        }
    }
    let report: ReportWithGaps<FrictionReport> =
        client.get(&with_query("/v1/friction", &query)).await?;
    let zone = time_zone::platform_zone(client).await?;
    let period = args
        .since
        .as_ref()
        .map_or("this month", |_| "in this period");
    printer.report(&report, |paint| {
        cli_views::friction(&report.report, &zone, period, args.names, paint)
    })?;
    Ok(exit::DONE)
}
