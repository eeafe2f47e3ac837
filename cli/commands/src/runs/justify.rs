//! `platform runs justify`: records why a run's GPUs are idle, so that the run is not stopped for idling.

use clap::Args;
use cli_client::{Client, parse, run_path};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{JustifyRequest, RunView};

/// `platform runs justify`.
#[derive(Debug, Args)]
pub struct Justify {
    /// Run: run-17, or 17
    #[arg(value_name = "RUN", value_parser = parse::run_id)]
    pub run: String,
    /// Reason, visible to the run's owner and tenant and in the audit log
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// Duration of the exemption [default: the policy's maximum]
    #[arg(long = "for", value_name = "TIME", value_parser = parse::duration_ms)]
    pub for_ms: Option<u64>,
    /// Show when the exemption would expire, without applying it
    #[arg(long)]
    pub dry_run: bool,
}

/// Exempts a run from being stopped for idle GPUs, and records the reason.
pub async fn run(client: &Client, printer: &Printer, args: Justify) -> Outcome {
    let request = JustifyRequest {
        reason: args.reason,
        for_ms: args.for_ms,
        dry_run: args.dry_run,
    };
    let path = format!("{}/justify", run_path(&args.run));
    let view: RunView = client.post(&path, &request).await?;
    printer.result(&view, |_| cli_views::justified(&view))?;
    if args.dry_run {
        printer.note("nothing was changed");
    }
    Ok(exit::DONE)
}
