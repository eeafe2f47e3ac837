//! `platform cost export`, `chargeback` and `prices`: monthly cost files, costs by cost centre, and price history.

use super::report::{CostFormat, print_costs, require_redirected_stdout};
use clap::{Args, Subcommand, ValueEnum};
use cli_client::parse::months::{self, MonthChoice};
use cli_client::{Client, time_zone, with_query};
use cli_output::failure::{Failure, Outcome, exit, on_path};
use cli_output::{Printer, amounts, sheet};
use platform_proto::http::{ChargebackReport, PriceHistory, ReportWithGaps};
use std::path::PathBuf;

/// Finance subcommands of `platform cost`.
#[derive(Debug, Subcommand)]
pub enum Finance {
    /// Export a month's daily costs as a FOCUS 1.2 file
    #[command(after_help = "\
Examples:
  platform cost export --format focus --month 2026-11 > november.csv
  platform cost export --month last --output november.parquet")]
    Export(Export),
    /// Report a month's costs by cost centre
    #[command(
        visible_alias = "showback",
        after_help = "\
Examples:
  # this month so far
  platform cost chargeback

  platform cost chargeback --month 2026-11 --format spreadsheet > november.csv"
    )]
    Chargeback(Chargeback),
    /// List past, current and scheduled prices and discounts
    Prices,
}

/// `platform cost export`.
#[derive(Debug, Args)]
pub struct Export {
    /// Month in the platform's time zone: 2026-11, last, this
    #[arg(long, value_name = "MONTH", default_value = "last", value_parser = months::choice)]
    month: MonthChoice,
    /// Format of the file
    #[arg(long, value_name = "FORMAT", default_value = "focus")]
    format: FileFormat,
    /// Write to this file, replacing it [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    /// Use today's cost centres, not those at the end of the month
    #[arg(long)]
    current_rules: bool,
    /// Export even if the database lacks records of the month
    #[arg(long)]
    allow_incomplete: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum FileFormat {
    /// CSV, or Parquet if --output ends in .parquet
    Focus,
    /// Parquet
    FocusParquet,
}

/// `platform cost chargeback`.
#[derive(Debug, Args)]
pub struct Chargeback {
    /// Month in the platform's time zone: 2026-11, last, this
    #[arg(long, value_name = "MONTH", default_value = "this", value_parser = months::choice)]
    month: MonthChoice,
    /// Use today's cost centres and shared cost, not those at the end of the month
    #[arg(long)]
    current_rules: bool,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    format: CostFormat,
}

pub async fn run(client: &Client, printer: &Printer, command: Finance) -> Outcome {
    let zone = time_zone::platform_zone(client).await?;
    let now_us = amounts::now_us();
    match command {
        Finance::Export(args) => {
            let month = args.month.date(&zone, now_us);
            export(client, printer, &args, month.month_text()).await?;
            if now_us < zone.month(month).1 {
                printer.note("the month is not over: the file contains the costs so far");
            }
        }
        Finance::Chargeback(args) => {
            let query = [
                ("month", Some(args.month.date(&zone, now_us).month_text())),
                (
                    "current_rules",
                    args.current_rules.then(|| "true".to_owned()),
                ),
            ];
            let response: ReportWithGaps<ChargebackReport> = client
                .get(&with_query("/v1/cost/chargeback", &query))
                .await?;
            let text = |paint| cli_views::chargeback(&response.report, &zone, paint);
            let csv = |report: &_| sheet::csv(&cli_views::chargeback_sheet(report));
            print_costs(
                printer,
                args.format,
                &response,
                text,
                csv,
                cli_views::chargeback_sheet,
            )?;
        }
        Finance::Prices => {
            let history: PriceHistory = client.get("/v1/prices").await?;
            printer.result(&history, |paint| {
                cli_views::price_history(&history, &zone, paint)
            })?;
        }
    }
    Ok(exit::DONE)
}

async fn export(
    client: &Client,
    printer: &Printer,
    args: &Export,
    month: String,
) -> Result<(), Failure> {
    let extension = args.output.as_ref().and_then(|path| path.extension());
    let is_parquet = args.format == FileFormat::FocusParquet
        || extension.is_some_and(|extension| extension.eq_ignore_ascii_case("parquet"));
    if args.output.is_none() && printer.json {
        return Err(Failure::usage(
            "--json output and the exported file cannot both go to standard output",
        )
        .hint("write to a file with: --output FILE"));
    }
    if args.output.is_none() && is_parquet {
        require_redirected_stdout("Parquet", "--output costs.parquet")?;
    }
    let format = if is_parquet { "focus-parquet" } else { "focus" };
    let query = [
        ("month", Some(month.clone())),
        ("format", Some(format.to_owned())),
        (
            "current_rules",
            args.current_rules.then(|| "true".to_owned()),
        ),
        (
            "allow_incomplete",
            args.allow_incomplete.then(|| "true".to_owned()),
        ),
    ];
    let file = client.bytes(&with_query("/v1/cost/export", &query)).await?;
    let Some(path) = &args.output else {
        printer.bytes(&file);
        return Ok(());
    };
    std::fs::write(path, &file).map_err(on_path("write", path))?;
    let path = path.display().to_string();
    let written =
        serde_json::json!({"path": path, "month": month, "format": format, "bytes": file.len()});
    printer.result(&written, |_| {
        format!(
            "wrote {month} to {path} ({})\n",
            amounts::bytes(file.len() as u64)
        )
    })
}
