//! `platform cost`: reports what runs cost in a period, grouped by tenant, user, tag or another key.

use super::finance;
use super::report::{CostFormat, print_costs, window};
use clap::Args;
use cli_client::parse::{self, months};
use cli_client::{Client, time_zone, with_query};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::sheet;
use cli_output::{Printer, amounts};
use platform_proto::http::{CostReport, ReportWithGaps, WasteReport};

const EXAMPLES: &str = "\
Examples:
  # the last 30 days by team
  platform cost

  platform cost --by project --since 7d
  platform cost --by caller --model chat
  platform cost --by month --since 2026-07
  platform cost --by run --month 2026-11 --format spreadsheet > november.csv
  platform cost export --format focus --month 2026-11 > focus.csv";

/// `platform cost`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES, args_conflicts_with_subcommands = true)]
pub struct Cost {
    /// Finance subcommand, if any.
    #[command(subcommand)]
    pub finance: Option<finance::Finance>,
    /// Group by tenant, team, project, user, model, run, month, day, caller (of language models), or any tag key (also as tag:KEY)
    #[arg(long, value_name = "KEY", default_value = "team")]
    pub by: String,
    /// Start time: 7d, 12h, 2026-11, 2026-11-01, 2026-11-01T08:30 (the platform's time zone)
    #[arg(long, value_name = "WHEN", default_value = "30d", value_parser = parse::timestamp_text)]
    pub since: String,
    /// End time [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    pub until: Option<String>,
    /// One month: 2026-11, last, this
    #[arg(long, value_name = "MONTH", value_parser = months::choice, conflicts_with_all = ["since", "until"])]
    pub month: Option<months::MonthChoice>,
    /// Include only the runs and replicas of this model
    #[arg(long, value_name = "NAME")]
    pub model: Option<String>,
    /// Include only this tenant and those below it
    #[arg(long, value_name = "TENANT")]
    pub tenant: Option<String>,
    /// Split the cost into useful, starting, idle, stalled and lost time
    #[arg(long)]
    pub waste: bool,
    /// Output format
    #[arg(long, value_name = "FORMAT", default_value = "table")]
    pub format: CostFormat,
}

/// Prints the cost report for a period, or runs a finance subcommand.
pub async fn report(client: &Client, printer: &Printer, args: Cost) -> Outcome {
    if let Some(command) = args.finance {
        return finance::run(client, printer, command).await;
    }
    let zone = time_zone::platform_zone(client).await?;
    let (since_us, until_us) = match args.month {
        Some(month) => zone.month(month.date(&zone, amounts::now_us())),
        None => window(client, &args.since, args.until.as_deref()).await?,
    };
    // Without an explicit end, let the server use its own clock.
    let until_us = (args.month.is_some() || args.until.is_some()).then_some(until_us);
    let mut by = args.by;
    if means_tag(client, &by, since_us, until_us).await? {
        // For backward compatibility, `--by month` and `--by day` group by a cost tag of that name. Old scripts cannot
        // be using the newer options below, so with those options group by date.
        if args.month.is_some() || args.waste || args.format == CostFormat::Spreadsheet {
            printer.note(&format!(
                "grouped by date; to group by the cost tag `{by}`, use --by tag:{by}"
            ));
            by = format!("calendar:{by}");
        } else {
            printer.note(&format!("runs have a cost tag `{by}`, so --by {by} is treated as --by tag:{by}; for dates use --by calendar:{by}"));
        }
    }
    let is_by_caller = matches!(by.as_str(), "caller" | "tokens:caller");
    if args.waste {
        if is_by_caller {
            printer.note("--waste is not split by tokens, so `caller` is treated as a cost tag");
        }
        let report: ReportWithGaps<WasteReport> = client
            .get(&query(
                "/v1/cost/waste",
                &by,
                since_us,
                until_us,
                args.model,
                args.tenant,
            ))
            .await?;
        let text = |paint| cli_views::waste(&report.report, paint);
        let csv = |report: &WasteReport| sheet::csv(&cli_views::waste_sheet(report));
        print_costs(
            printer,
            args.format,
            &report,
            text,
            csv,
            cli_views::waste_sheet,
        )?;
        return Ok(exit::DONE);
    }
    let path = query("/v1/cost", &by, since_us, until_us, args.model, args.tenant);
    let report: ReportWithGaps<CostReport> = client.get(&path).await?;
    if is_by_caller && report.report.callers.is_none() {
        printer.note(match report.report.rows.iter().any(|row| !row.key.is_empty()) {
            true => "runs have a cost tag `caller`, so --by caller is treated as --by tag:caller; for the callers of language models use --by tokens:caller",
            false => "this coordinator does not count tokens, so `caller` is treated as a cost tag; upgrade it first",
        });
    }
    let text = |paint| cli_views::cost(&report.report, &zone, paint);
    print_costs(
        printer,
        args.format,
        &report,
        text,
        cli_views::cost_csv,
        cli_views::cost_sheet,
    )?;
    Ok(exit::DONE)
}

/// Returns whether the coordinator would group `--by month` or `--by day` by a cost tag of that name, not by date.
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
    // Also check that the coordinator supports the `calendar:` prefix: if so, its response has `by` without it.
    Ok(is_tagged && report("calendar").await?.by == by)
}

pub fn path(by: &str, since_us: u64, until_us: Option<u64>) -> String {
    query("/v1/cost", by, since_us, until_us, None, None)
}

fn query(
    route: &str,
    by: &str,
    since_us: u64,
    until_us: Option<u64>,
    model: Option<String>,
    tenant: Option<String>,
) -> String {
    let query = [
        ("by", Some(by.to_owned())),
        ("since_us", Some(since_us.to_string())),
        ("until_us", until_us.map(|at_us| at_us.to_string())),
        ("model", model),
        ("tenant", tenant),
    ];
    with_query(route, &query)
}
