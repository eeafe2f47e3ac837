//! `platform policy retention`: shows and sets how long the files of ended runs are stored.

use clap::Args;
use cli_client::Client;
use cli_client::parse::{OptionalDuration, optional_duration};
use cli_output::Printer;
use cli_output::failure::Outcome;
use platform_proto::http::{RetentionPolicy, RetentionRequest, RetentionView};

pub(super) const PATH: &str = "/v1/policy/retention";

/// `platform policy retention`.
#[derive(Debug, Args)]
pub struct Retention {
    /// Delete logs this long after their run has ended: 90d, or off
    #[arg(long, value_name = "TIME", value_parser = optional_duration)]
    logs: Option<OptionalDuration>,
    /// Likewise for superseded checkpoints; these cannot be restored
    #[arg(long, value_name = "TIME", value_parser = optional_duration)]
    checkpoints: Option<OptionalDuration>,
    /// Likewise for the files that runs left in their folders
    #[arg(long, value_name = "TIME", value_parser = optional_duration)]
    outputs: Option<OptionalDuration>,
    /// Likewise for the results of pipeline steps
    #[arg(long, value_name = "TIME", value_parser = optional_duration)]
    step_results: Option<OptionalDuration>,
    /// Skip the confirmation if the rules delete files that are already stored
    #[arg(long, short)]
    yes: bool,
    /// Show what the rules would delete now, and change nothing
    #[arg(long)]
    dry_run: bool,
}

pub(super) async fn run(client: &Client, printer: &Printer, args: Retention) -> Outcome {
    let mut view: RetentionView = client.get(PATH).await?;
    let current = view.rules;
    let merge =
        |given: Option<OptionalDuration>, current| given.map_or(current, OptionalDuration::ms);
    let rules = RetentionPolicy {
        logs_ms: merge(args.logs, current.logs_ms),
        checkpoints_ms: merge(args.checkpoints, current.checkpoints_ms),
        outputs_ms: merge(args.outputs, current.outputs_ms),
        step_results_ms: merge(args.step_results, current.step_results_ms),
    };
    let request = |dry_run| RetentionRequest { rules, dry_run };
    let is_stricter = rules
        .rules()
        .into_iter()
        .zip(current.rules())
        .any(|((_, new), (_, old))| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX));
    if args.dry_run || is_stricter && !args.yes {
        view = client.put(PATH, &request(true)).await?;
    }
    if args.dry_run {
        printer.note("nothing was changed");
    } else if rules != current {
        if view.due.iter().any(|due| due.runs > 0 || due.has_more) {
            printer.note(cli_views::retention(&view, printer.out).trim_end());
            printer.confirm("delete these stored files?")?;
        }
        view = client.put(PATH, &request(false)).await?;
    }
    printer.finish(&view, |paint| cli_views::retention(&view, paint))
}
