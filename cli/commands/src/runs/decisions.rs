//! `platform runs decisions` and `platform decisions`: list and replay the scheduler's recorded decisions.

use clap::Subcommand;
use cli_client::{Client, escape};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use cli_views::decisions;
use platform_proto::http::{DecisionList, DecisionReplay, ReportWithGaps};

/// `platform decisions`.
#[derive(Debug, Subcommand)]
pub enum Decisions {
    /// List recent decisions about your tenant's runs
    ///
    /// A platform administrator sees the decisions of all tenants.
    List {
        /// Maximum number of decisions
        #[arg(long, short = 'n', value_name = "N", default_value_t = 50)]
        limit: u32,
    },
    /// Replay a decision from the log and compare the result
    Replay {
        /// Decision id, from `platform runs decisions`
        #[arg(value_name = "ID")]
        id: u64,
    },
}

/// Runs a `platform decisions` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Decisions) -> Outcome {
    match command {
        Decisions::List { limit } => list(client, printer, limit).await,
        Decisions::Replay { id } => replay(client, printer, id).await,
    }
}

pub async fn list_for_run(client: &Client, printer: &Printer, run: &str) -> Outcome {
    let path = format!("/v1/runs/{}/decisions", escape(run));
    let list: ReportWithGaps<DecisionList> = client.get(&path).await?;
    printer.report(&list, |paint| {
        decisions::decisions(&list.report, Some(run), paint)
    })?;
    Ok(exit::DONE)
}

async fn list(client: &Client, printer: &Printer, limit: u32) -> Outcome {
    let list: ReportWithGaps<DecisionList> =
        client.get(&format!("/v1/decisions?limit={limit}")).await?;
    printer.report(&list, |paint| {
        decisions::decisions(&list.report, None, paint)
    })?;
    Ok(exit::DONE)
}

/// Recomputes a past scheduling decision, and fails if the result differs from the recorded decision.
async fn replay(client: &Client, printer: &Printer, id: u64) -> Outcome {
    let replay: DecisionReplay = client.get(&format!("/v1/decisions/{id}/replay")).await?;
    printer.result(&replay, |_| decisions::replay(&replay))?;
    Ok(if replay.same { exit::DONE } else { exit::ERROR })
}
