//! `platform settings`: exports and applies a settings file. The server reads and writes the TOML.

use clap::{Args, Subcommand};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit, not_text, on_path};
use platform_proto::http::{
    ApplySettingsRequest, MAX_SETTINGS_FILE_BYTES, SettingsFile, SettingsReport,
};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

const PATH: &str = "/v1/settings";

/// `platform settings`.
#[derive(Debug, Subcommand)]
pub enum Settings {
    /// Print the settings as TOML
    ///
    /// The output has tenants, pools, quotas, budgets, volumes and the policy, and no secrets.
    #[command(after_help = "\
Examples:
  platform settings export > settings.toml")]
    Export,
    /// Check a settings file, then make all of its changes at once
    ///
    /// A file with an error changes nothing. What the file omits stays as it is, unless you pass --prune.
    #[command(after_help = "\
Examples:
  platform settings apply settings.toml --dry-run
  platform settings apply settings.toml

  # in CI, where the file is complete
  platform settings apply settings.toml --prune --yes")]
    Apply(ApplyArgs),
}

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Settings file, or - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Remove the quotas, budgets and volumes that the file omits, and reset omitted keys
    #[arg(long)]
    prune: bool,
    /// Show the difference and its simulated effect, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

/// Runs a `platform settings` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Settings) -> Outcome {
    match command {
        Settings::Export => {
            let file: SettingsFile = client.get(PATH).await.map_err(hint_at_upgrade)?;
            printer.finish(&file, |_| file.toml.clone())
        }
        Settings::Apply(args) => apply(client, printer, args).await,
    }
}

async fn apply(client: &Client, printer: &Printer, args: ApplyArgs) -> Outcome {
    let (source, toml) = read(&args.file)?;
    let mut request = ApplySettingsRequest {
        toml,
        prune: args.prune,
        dry_run: args.dry_run || !args.yes,
        simulate: args.dry_run,
        if_revision: None,
    };
    let mut report = send(client, &source, &request).await?;

    let was_preview = !args.dry_run && !args.yes;
    if was_preview && !report.changes.is_empty() {
        confirm(printer, &report, args.prune)?;
        request.dry_run = false;
        request.if_revision = Some(report.revision);
        report = send(client, &source, &request).await?;
    }

    for warning in &report.warnings {
        printer.note(&format!("{} {warning}", printer.err.yellow("warning:")));
    }
    printer.finish(&report, |paint| {
        cli_views::settings_report(&report, args.prune, paint)
    })
}

fn confirm(printer: &Printer, preview: &SettingsReport, prune: bool) -> Result<(), Failure> {
    if prune && !preview.omitted.is_empty() {
        printer.note(&cli_views::setting_differences(&preview.omitted));
        printer.confirm("remove or reset what the file omits?")?;
    }
    if let Some(retention) = &preview.retention
        && retention.due.iter().any(|due| due.runs > 0 || due.has_more)
    {
        printer.note(&cli_views::retention(retention, printer.err));
        printer.confirm("delete these stored files?")?;
    }
    Ok(())
}

async fn send(
    client: &Client,
    source: &str,
    request: &ApplySettingsRequest,
) -> Result<SettingsReport, Failure> {
    client.put(PATH, request).await.map_err(|mut failure| {
        if matches!(failure.exit, exit::USAGE | exit::REFUSED) {
            failure.body.message = format!("{source}: {}", failure.body.message);
        }
        hint_at_upgrade(failure)
    })
}

fn hint_at_upgrade(failure: Failure) -> Failure {
    if failure.exit == exit::NOT_FOUND {
        return failure.hint("settings files need a newer version of the coordinator");
    }
    failure
}

/// Returns a name for messages, and the text.
fn read(path: &Path) -> Result<(String, String), Failure> {
    let (source, input): (String, Box<dyn Read>) = if path == Path::new("-") {
        ("standard input".to_owned(), Box::new(std::io::stdin()))
    } else {
        (
            path.display().to_string(),
            Box::new(File::open(path).map_err(on_path("read", path))?),
        )
    };

    let mut bytes = Vec::new();
    input
        .take(MAX_SETTINGS_FILE_BYTES as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(on_path("read", path))?;
    if bytes.len() > MAX_SETTINGS_FILE_BYTES {
        return Err(
            Failure::usage(format!("{source} is too large for a settings file"))
                .allowed(format!("up to {} MiB", MAX_SETTINGS_FILE_BYTES >> 20)),
        );
    }

    let text = platform_portable::text::decode(&bytes).map_err(not_text(&source))?;
    Ok((source, text))
}
