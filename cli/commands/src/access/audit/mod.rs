//! `platform audit`: lists, verifies and exports the audit log.

mod chain;
mod verify;

use clap::{Args, Subcommand, ValueEnum};
use cli_client::{Client, parse, time_zone, with_query};
use cli_output::failure::{Failure, Outcome, exit};
use cli_output::{Printer, amounts};
use cli_views::audit;
use platform_proto::http::{AuditPage, ReportWithGaps};
use verify::{PAGE_SIZE, verify};

/// `platform audit`.
#[derive(Debug, Subcommand)]
pub enum Audit {
    /// List audit log entries, newest first
    #[command(after_help = "\
Examples:
  # all actions on one run
  platform audit list --subject run-17

  platform audit list --actor user:ana --since 7d

  # who changed the policy, and to what (--json shows all details)
  platform audit list --action policy.set

Users see their own actions. Platform administrators and auditors see all actions.")]
    List {
        /// Entry filters.
        #[command(flatten)]
        which: AuditFilter,
        /// Maximum number of entries
        #[arg(long, short = 'n', value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1000))]
        limit: u32,
        /// Only entries before this sequence number, which is printed at the end of the previous page
        #[arg(long, value_name = "ENTRY")]
        before: Option<u64>,
    },
    /// Verify the audit log's hash chain on this machine
    #[command(after_help = "\
Each entry's hash covers its content and the previous entry. All hashes are recomputed, \
and the last is compared with the one that the coordinators agreed on. On a mismatch, prints the first \
invalid entry and exits with 1.")]
    Verify,
    /// Export the entries of a period, oldest first
    #[command(after_help = "\
Examples:
  platform audit export --since 2026-11-01 --until 2026-12-01 > november.csv
  platform audit export --format jsonl --actor user:ana | jq .action")]
    Export {
        /// Entry filters.
        #[command(flatten)]
        which: AuditFilter,
        /// Output format; jsonl prints one object per line, exactly as it was hashed
        #[arg(long, value_name = "FORMAT", default_value = "csv")]
        format: Format,
    },
}

/// Filters for audit entries.
#[derive(Debug, Args)]
pub struct AuditFilter {
    /// Filter by actor: user:ana, agent:node-1, leader
    #[arg(long, value_name = "ACTOR")]
    pub actor: Option<String>,
    /// Filter by action: run.submit, quota.set, node.drain
    #[arg(long, value_name = "ACTION")]
    pub action: Option<String>,
    /// Filter by subject: run-17, a node, a tenant
    #[arg(long, value_name = "SUBJECT")]
    pub subject: Option<String>,
    /// Start time: 7d, 12h, 2026-11-01, 2026-11-01T08:30 (the platform's time zone)
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    pub since: Option<String>,
    /// End time [default: now]
    #[arg(long, value_name = "WHEN", value_parser = parse::timestamp_text)]
    pub until: Option<String>,
}

/// Output format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// CSV, for spreadsheets.
    Csv,
    /// One JSON object per line.
    Jsonl,
}

/// Runs a `platform audit` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Audit) -> Outcome {
    match command {
        Audit::List {
            which: filters,
            limit,
            before,
        } => list(client, printer, &filters, limit, before).await,
        Audit::Verify => verify(client, printer).await,
        Audit::Export {
            which: filters,
            format,
        } => export(client, printer, &filters, format).await,
    }
}

impl AuditFilter {
    async fn query(&self, client: &Client) -> Result<Vec<(&'static str, Option<String>)>, Failure> {
        let now_us = amounts::now_us();
        let mut query = vec![
            ("actor", self.actor.clone()),
            ("action", self.action.clone()),
            ("subject", self.subject.clone()),
        ];
        for (name, text) in [("since_us", &self.since), ("until_us", &self.until)] {
            if let Some(text) = text {
                let at_us = time_zone::timestamp_us(client, text, now_us).await?;
                query.push((name, Some(at_us.to_string())));
            }
        }
        Ok(query)
    }
}

async fn list(
    client: &Client,
    printer: &Printer,
    filters: &AuditFilter,
    limit: u32,
    before: Option<u64>,
) -> Outcome {
    let mut query = filters.query(client).await?;
    query.push(("limit", Some(limit.to_string())));
    query.push(("before", before.map(|before| before.to_string())));
    let page: ReportWithGaps<AuditPage> = client.get(&with_query("/v1/audit", &query)).await?;
    let is_full = page.report.entries.len() == limit as usize;
    printer.report(&page, |paint| audit::entries(&page.report, is_full, paint))?;
    Ok(exit::DONE)
}

/// Prints the matching audit entries as CSV or JSON Lines, page by page to bound memory use.
async fn export(
    client: &Client,
    printer: &Printer,
    filters: &AuditFilter,
    format: Format,
) -> Outcome {
    let filter = filters.query(client).await?;
    let as_csv = format == Format::Csv && !printer.json;
    if as_csv {
        printer.text(audit::CSV_HEADER);
    }
    let (mut after, mut count) = (0, 0);
    loop {
        let mut query = filter.clone();
        query.push(("after", Some(after.to_string())));
        query.push(("limit", Some(PAGE_SIZE.to_string())));
        let response: ReportWithGaps<AuditPage> =
            client.get(&with_query("/v1/audit", &query)).await?;
        let page = response.report;
        if as_csv {
            printer.text(&audit::csv_rows(&page.entries));
        } else {
            printer.text(&audit::json_lines(&page.entries)?);
        }
        count += page.entries.len();
        match page.entries.last() {
            Some(last) if page.entries.len() == PAGE_SIZE as usize => after = last.sequence,
            _ => {
                printer.note(&format!("{count} entries"));
                if page.waiting > 0 {
                    printer.note(&audit::waiting(page.waiting));
                }
                printer.warn_missing(response.missing.as_ref());
                return Ok(exit::DONE);
            }
        }
    }
}
