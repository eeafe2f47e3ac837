//! `platform runs share` and `unshare`: set whether a user's tenant can read runs tracked outside the platform.

use clap::Args;
use cli_client::{Client, escape, parse};
use cli_output::Printer;
use cli_output::failure::{Outcome, exit};
use platform_proto::http::{VisibilityChanged, VisibilityRequest};

/// The runs to change.
#[derive(Debug, Args)]
pub struct Selection {
    /// Runs, as `platform runs list --tracked` shows them; their nested runs are included
    #[arg(value_name = "RUN", value_parser = parse::run_id, required = true)]
    runs: Vec<String>,
}

/// Makes runs private or shared. Prints each change immediately, because the server may reject a later run.
pub async fn run(client: &Client, printer: &Printer, args: Selection, private: bool) -> Outcome {
    let state = if private {
        "private"
    } else {
        "visible to its tenant"
    };
    let mut runs = Vec::new();
    for run in &args.runs {
        let path = format!("/v1/tracking/{}/visibility", escape(run));
        let changed: VisibilityChanged = client.put(&path, &VisibilityRequest { private }).await?;
        for run in changed.runs {
            printer.note(&format!("{run} is {state}"));
            runs.push(run);
        }
    }
    if printer.json {
        printer.document(&VisibilityChanged { runs, private })?;
    }
    Ok(exit::DONE)
}
