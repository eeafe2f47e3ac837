//! `platform adoption`: reports how much ML work goes through the platform rather than outside it.

mod note;
mod report;

use crate::costs::report::{ReportFormat, print, window};
use clap::{Args, Subcommand};
use cli_client::{Client, parse, with_query};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{AdoptionReport, ReportWithGaps};

const EXAMPLES: &str = "\
Examples:
  # the last 7 days, compared with the previous 7
  platform adoption

  platform adoption --since 2026-11-01 --until 2026-12-01 --format csv \\
      > november.csv

  # last week's five adoption metrics
  platform adoption report";

/// `platform adoption`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Adoption {
    #[command(subcommand)]
    verb: Option<AdoptionCommand>,
    /// Start time: 7d, 12h, 2026-11-01, 2026-11-01T08:30 (the platform's time zone)
    #[arg(long, value_name = "WHEN", default_value = "7d", value_parser = parse::timestamp_text)]
    pub since: String,
    /// End time [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    pub until: Option<String>,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: ReportFormat,
}

#[derive(Debug, Subcommand)]
enum AdoptionCommand {
    /// Print the weekly or quarterly adoption report
    Report(report::Report),
    /// Record activity that took place outside the platform
    #[command(subcommand, after_help = note::EXAMPLES)]
    Note(note::Note),
}

/// Runs a `platform adoption` subcommand, or prints the GPU time report by default.
pub async fn run(client: &Client, printer: &Printer, args: Adoption) -> Outcome {
    match args.verb {
        Some(AdoptionCommand::Report(args)) => report::run(client, printer, args).await,
        Some(AdoptionCommand::Note(subcommand)) => note::run(client, printer, subcommand).await,
        None => gpu_time(client, printer, args).await,
    }
}

/// Prints the share of total GPU time that was used through the platform.
async fn gpu_time(client: &Client, printer: &Printer, args: Adoption) -> Outcome {
    let (since_us, until_us) = window(client, &args.since, args.until.as_deref()).await?;
    let query = [
        ("since_us", Some(since_us.to_string())),
        ("until_us", Some(until_us.to_string())),
    ];
    let path = with_query("/v1/adoption", &query);
    let report: ReportWithGaps<AdoptionReport> = client.get(&path).await?;
    let text = |paint| cli_views::adoption(&report.report, paint);
    print(printer, args.format, &report, text, cli_views::adoption_csv)?;
    Ok(exit::DONE)
}
