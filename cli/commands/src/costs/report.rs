//! Resolves the time period of cost and adoption reports, and prints them in the requested format.

use clap::ValueEnum;
use cli_client::{Client, time_zone};
use cli_output::failure::Failure;
use cli_output::sheet::{self, Sheet};
use cli_output::{Paint, Printer, amounts};
use platform_proto::http::ReportWithGaps;
use serde::Serialize;
use std::io::IsTerminal as _;

/// Output format of a cost report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum CostFormat {
    /// Human-readable table.
    Table,
    /// JSON, for programs.
    Json,
    /// Plain CSV, for programs.
    Csv,
    /// CSV that spreadsheets open correctly in any locale.
    Spreadsheet,
}

/// Output format of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ReportFormat {
    /// Human-readable table.
    Table,
    /// JSON, for programs.
    Json,
    /// CSV, for spreadsheets.
    Csv,
}

/// Resolves `--since` and `--until` to microseconds since the epoch.
pub async fn window(
    client: &Client,
    since: &str,
    until: Option<&str>,
) -> Result<(u64, u64), Failure> {
    let now_us = amounts::now_us();
    let since_us = time_zone::timestamp_us(client, since, now_us).await?;
    let until_us = match until {
        Some(until) => time_zone::timestamp_us(client, until, now_us).await?,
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

/// Like [`print`], but also supports the spreadsheet format.
pub(crate) fn print_costs<T: Serialize>(
    printer: &Printer,
    format: CostFormat,
    response: &ReportWithGaps<T>,
    text: impl FnOnce(Paint) -> String,
    csv: impl FnOnce(&T) -> String,
    table: fn(&T) -> Sheet,
) -> Result<(), Failure> {
    let format = match format {
        CostFormat::Spreadsheet if !printer.json => {
            require_redirected_stdout("a spreadsheet", "> costs.csv")?;
            printer.bytes(&sheet::spreadsheet(&table(&response.report)));
            printer.warn_missing(response.missing.as_ref());
            return Ok(());
        }
        CostFormat::Json | CostFormat::Spreadsheet => ReportFormat::Json,
        CostFormat::Table => ReportFormat::Table,
        CostFormat::Csv => ReportFormat::Csv,
    };
    print(printer, format, response, text, csv)
}

/// Fails if standard output is a terminal, which cannot display binary formats.
pub(crate) fn require_redirected_stdout(format_name: &str, example: &str) -> Result<(), Failure> {
    if std::io::stdout().is_terminal() {
        let failure = Failure::usage(format!("{format_name} cannot be shown in a terminal"));
        return Err(failure.hint(format!("write it to a file with: {example}")));
    }
    Ok(())
}

/// Prints a report in the given format. `--json` overrides `format`.
pub fn print<T: Serialize>(
    printer: &Printer,
    format: ReportFormat,
    response: &ReportWithGaps<T>,
    text: impl FnOnce(Paint) -> String,
    csv: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    match format {
        ReportFormat::Json => printer.document(response),
        ReportFormat::Csv if !printer.json => {
            printer.text(&csv(&response.report));
            printer.warn_missing(response.missing.as_ref());
            Ok(())
        }
        ReportFormat::Csv | ReportFormat::Table => printer.report(response, text),
    }
}
