//! `platform cost`.

mod finance;

use super::Outcome;
use crate::client::{Client, with_query};
use crate::failure::{Failure, exit};
use crate::output::sheet::{self, Sheet};
use crate::output::{Paint, Printer, amounts, views};
use crate::parse::{self, months};
use crate::time_zone;
use clap::{Args, ValueEnum};
use platform_proto::http::{CostReport, FromBooks, WasteReport};
use serde::Serialize;
use std::io::IsTerminal as _;

const EXAMPLES: &str = "\
Examples:
  # the last 30 days by team
  platform cost

  platform cost --by project --since 7d
  platform cost --by month --since 2026-07
  platform cost --by run --month 2026-11 --format spreadsheet > november.csv
  platform cost export --format focus --month 2026-11 > focus.csv";

/// `platform cost`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Cost {
    /// What finance asks for.
    #[command(subcommand)]
    pub finance: Option<finance::Finance>,
    /// tenant, team, project, user, model, run, month, day, or any tag key (also as tag:KEY)
    #[arg(long, value_name = "KEY", default_value = "team")]
    pub by: String,
    /// From when: 7d, 12h, 2026-11, 2026-11-01, 2026-11-01T08:30 (the platform's time zone)
    #[arg(long, value_name = "WHEN", default_value = "30d", value_parser = parse::moment_text)]
    pub since: String,
    /// Until when [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse::moment_text)]
    pub until: Option<String>,
    /// One month: 2026-11, last, this
    #[arg(long, value_name = "MONTH", value_parser = months::choice, conflicts_with_all = ["since", "until"])]
    pub month: Option<months::MonthChoice>,
    /// Split the cost into useful, starting, idle, stalled and lost time
    #[arg(long)]
    pub waste: bool,
    /// How to print it
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: CostFormat,
}

/// How to print costs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CostFormat {
    /// For people.
    Table,
    /// For programs.
    Json,
    /// Plain CSV, for programs.
    Csv,
    /// A CSV file that spreadsheets open right in any country.
    Spreadsheet,
}

/// How to print a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// For people.
    Table,
    /// For programs.
    Json,
    /// For spreadsheets.
    Csv,
}

/// Prints what was spent between two moments, or runs a subcommand.
pub async fn report(client: &Client, printer: &Printer, args: Cost) -> Outcome {
    if let Some(verb) = args.finance {
        return finance::run(client, printer, verb).await;
    }
    let zone = time_zone::of_platform(client).await?;
    let (since_us, until_us) = match args.month {
        Some(month) => zone.month(month.date(&zone, amounts::now_us())),
        None => window(client, &args.since, args.until.as_deref()).await?,
    };
    // Without a given end, "now" is the platform's, whatever this machine's clock says.
    let until_us = (args.month.is_some() || args.until.is_some()).then_some(until_us);
    let mut by = args.by;
    if means_tag(client, &by, since_us, until_us).await? {
        // The first release, in which it was always the tag, did not have these options.
        if args.month.is_some() || args.waste || args.format == CostFormat::Spreadsheet {
            printer.note(&format!(
                "grouped by date; for the cost tag `{by}` use --by tag:{by}"
            ));
            by = format!("calendar:{by}");
        } else {
            printer.note(&format!("runs have a cost tag `{by}`, so this is --by tag:{by}; for dates use --by calendar:{by}"));
        }
    }
    if args.waste {
        let report: FromBooks<WasteReport> = client
            .get(&query("/v1/cost/waste", &by, since_us, until_us))
            .await?;
        let text = |paint| views::waste(&report.report, paint);
        let csv = |report: &WasteReport| sheet::csv(&views::waste_sheet(report));
        print_costs(printer, args.format, &report, text, csv, views::waste_sheet)?;
        return Ok(exit::DONE);
    }
    let path = path(&by, since_us, until_us);
    let report: FromBooks<CostReport> = client.get(&path).await?;
    let text = |paint| views::cost(&report.report, &zone, paint);
    print_costs(
        printer,
        args.format,
        &report,
        text,
        views::cost_csv,
        views::cost_sheet,
    )?;
    Ok(exit::DONE)
}

/// Whether the coordinator reads `month` or `day` as a cost tag. That depends on its version and on the runs of the period.
async fn means_tag(
    client: &Client,
    by: &str,
    since_us: u64,
    until_us: Option<u64>,
) -> Result<bool, Failure> {
    if !matches!(by, "month" | "day") {
        return Ok(false);
    }
    let report = async |prefix: &str| {
        client
            .get::<CostReport>(&path(&format!("{prefix}:{by}"), since_us, until_us))
            .await
    };
    let is_tagged = report("tag")
        .await?
        .rows
        .iter()
        .any(|row| !row.key.is_empty());
    // A coordinator that does not know the prefix returns it unchanged.
    Ok(is_tagged && report("calendar").await?.by == by)
}

/// From when until when a report is asked for, in microseconds.
pub async fn window(
    client: &Client,
    since: &str,
    until: Option<&str>,
) -> Result<(u64, u64), Failure> {
    let now_us = amounts::now_us();
    let since_us = time_zone::moment_us(client, since, now_us).await?;
    let until_us = match until {
        Some(until) => time_zone::moment_us(client, until, now_us).await?,
        None => now_us,
    };
    if since_us >= until_us {
        return Err(Failure::usage(format!(
            "--since {since} is not before --until {}",
            until.unwrap_or("now")
        )));
    }
    Ok((since_us, until_us))
}

/// As [`print`], and as a spreadsheet.
fn print_costs<T: Serialize>(
    printer: &Printer,
    format: CostFormat,
    books: &FromBooks<T>,
    text: impl FnOnce(Paint) -> String,
    csv: impl FnOnce(&T) -> String,
    table: fn(&T) -> Sheet,
) -> Result<(), Failure> {
    let format = match format {
        CostFormat::Spreadsheet if !printer.json => {
            to_file_only("a spreadsheet", "> costs.csv")?;
            printer.bytes(&sheet::spreadsheet(&table(&books.report)));
            printer.missing(books.missing.as_ref());
            return Ok(());
        }
        CostFormat::Json | CostFormat::Spreadsheet => ReportFormat::Json,
        CostFormat::Table => ReportFormat::Table,
        CostFormat::Csv => ReportFormat::Csv,
    };
    print(printer, format, books, text, csv)
}

/// Refuses to print what a terminal cannot show.
fn to_file_only(what: &str, how: &str) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        let failure = Failure::usage(format!("{what} cannot be shown in a terminal"));
        return Err(failure.hint(format!("write it to a file with: {how}")));
    }
    Ok(())
}

/// Prints a report in the format asked for; `--json` goes before it.
pub fn print<T: Serialize>(
    printer: &Printer,
    format: ReportFormat,
    books: &FromBooks<T>,
    text: impl FnOnce(Paint) -> String,
    csv: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    match format {
        ReportFormat::Json => printer.document(books),
        ReportFormat::Csv if !printer.json => {
            printer.text(&csv(&books.report));
            printer.missing(books.missing.as_ref());
            Ok(())
        }
        ReportFormat::Csv | ReportFormat::Table => printer.report(books, text),
    }
}

/// Where a cost report is asked for.
pub fn path(by: &str, since_us: u64, until_us: Option<u64>) -> String {
    query("/v1/cost", by, since_us, until_us)
}

fn query(route: &str, by: &str, since_us: u64, until_us: Option<u64>) -> String {
    let query = [
        ("by", Some(by.to_owned())),
        ("since_us", Some(since_us.to_string())),
        ("until_us", until_us.map(|at_us| at_us.to_string())),
    ];
    with_query(route, &query)
}
