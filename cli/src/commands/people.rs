//! `platform people`.

use super::Outcome;
use crate::client::Client;
use crate::output::Printer;
use clap::Subcommand;

/// `platform people`.
#[derive(Debug, Subcommand)]
pub enum People {
    /// Who helps which newcomer, and who volunteers to
    Buddy(super::buddy::Buddy),
}

/// Runs one of its subcommands.
pub async fn run(client: &Client, printer: &Printer, verb: People) -> Outcome {
    match verb {
        People::Buddy(args) => super::buddy::run(client, printer, args).await,
    }
}
