//! `platform storage`.

mod database;
mod files;
mod space;

use clap::{Args, Subcommand};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::Outcome;
use platform_proto::http::BucketRequest;
use platform_spec::BucketUrl;
use serde_json::json;

/// `platform storage`.
#[derive(Debug, Subcommand)]
pub enum Storage {
    /// Show the size of stored files by tenant and kind
    Usage(space::Usage),
    /// Set or remove a tenant's storage quota
    #[command(
        after_help = "A tenant at its quota cannot submit runs or upload files. Runs that were already submitted store everything."
    )]
    Quota(space::Quota),
    /// Delete stored files that nothing refers to
    #[command(after_help = "The platform also does this by itself, every hour.")]
    Gc(space::Gc),
    /// Move the files to a bucket, or the database to PostgreSQL
    #[command(
        after_help = "The platform keeps running. If a move is interrupted, run the command again to resume it."
    )]
    Migrate(Migrate),
}

/// Options of `platform storage migrate`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("target").required(true).multiple(true))]
pub struct Migrate {
    /// Bucket for the files: s3://BUCKET/PREFIX, gs://... or az://... The coordinators need its credentials
    #[arg(long, value_name = "URL", group = "target")]
    files: Option<BucketUrl>,
    /// Use the prefix although another installation owns it, as after a restore. Files that only the other one refers
    /// to will be deleted
    #[arg(long, requires = "files")]
    take_over: bool,
    /// Empty PostgreSQL database: postgres://USER:PASSWORD@HOST/NAME, or - to read the URL from standard input
    #[arg(long, value_name = "URL", group = "target")]
    database: Option<String>,
    /// Check the target and show what would be moved
    #[arg(long)]
    dry_run: bool,
}

/// Runs a `platform storage` subcommand.
pub async fn run(client: &Client, printer: &Printer, command: Storage) -> Outcome {
    match command {
        Storage::Usage(args) => space::usage(client, printer, args).await,
        Storage::Quota(args) => space::quota(client, printer, args).await,
        Storage::Gc(args) => space::gc(client, printer, args).await,
        Storage::Migrate(args) => migrate(client, printer, args).await,
    }
}

async fn migrate(client: &Client, printer: &Printer, args: Migrate) -> Outcome {
    let mut report = json!({"dry_run": args.dry_run});
    if let Some(url) = &args.files {
        let request = BucketRequest {
            url: url.to_string(),
            take_over: args.take_over,
            dry_run: args.dry_run,
        };
        report["files"] = json!(files::migrate_files(client, printer, &request).await?);
    }
    if let Some(url) = &args.database {
        report["database"] =
            json!(database::migrate_database(client, printer, url, args.dry_run).await?);
    }
    // Each move has printed its own text.
    printer.finish(&report, |_| String::new())
}
