//! `platform adoption report`: prints the weekly or quarterly report on how widely the platform is used.

use clap::{Args, ValueEnum};
use cli_client::{Client, parse, with_query};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use cli_output::markdown::rendered;
use coordinator_reports::adoption::{PeriodReport, csv, html, markdown};

const EXAMPLES: &str = "\
Examples:
  # last week
  platform adoption report

  platform adoption report --week 2026-W46 --no-names --format html > week.html
  platform adoption report --quarter last --deployment-cost 1500 --format html \\
      > quarter.html";

/// `platform adoption report`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Report {
    /// Week to report: 2026-W51, a date in that week, `this` or `last` [default: last]
    #[arg(long, value_name = "WEEK")]
    week: Option<String>,
    /// Print the quarterly leadership report: 2026-Q4, a date in that quarter, `this` or `last`
    #[arg(long, value_name = "QUARTER", conflicts_with = "week", num_args = 0..=1, default_missing_value = "last")]
    quarter: Option<String>,
    /// Extra cost of one manual deployment, used to estimate quarterly savings
    #[arg(long, value_name = "AMOUNT", requires = "quarter", value_parser = parse::money_micro)]
    deployment_cost: Option<u64>,
    /// Omit people's names so that the report can be shared
    #[arg(long)]
    no_names: bool,
    /// Output format; without this option, a terminal shows the Markdown rendered [default: md]
    #[arg(long, value_name = "FORMAT")]
    format: Option<Format>,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    /// Markdown
    Md,
    /// One page with charts
    Html,
    /// Machine-readable JSON
    Json,
    /// CSV with one row per week
    Csv,
}

/// Prints the platform adoption report for a week or a quarter.
pub async fn run(client: &Client, printer: &Printer, args: Report) -> Outcome {
    let query = [
        ("week", args.week),
        ("quarter", args.quarter),
        ("names", args.no_names.then(|| "false".to_owned())),
        (
            "deployment_cost_micro",
            args.deployment_cost.map(|micro| micro.to_string()),
        ),
    ];
    let report: PeriodReport = client
        .get(&with_query("/v1/adoption/report", &query))
        .await?;
    match args.format {
        None => printer.result(&report, |paint| rendered(&markdown(&report), paint))?,
        Some(Format::Md) => printer.result(&report, |_| markdown(&report))?,
        Some(Format::Html) => printer.result(&report, |_| html(&report))?,
        Some(Format::Json) => printer.document(&report)?,
        Some(Format::Csv) => {
            printer.result(&report, |_| csv(&report))?;
            if report.incomplete {
                printer.note(
                    "warning: the database is missing records for this period, so the figures may be wrong",
                );
            }
        }
    }
    Ok(exit::DONE)
}
