//! `platform adoption note`: manual entries of what the platform cannot see.

use clap::{Args, Subcommand};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::Outcome;
use platform_proto::http::{NoteKind, NoteList, NoteRequest, NoteView};

const NOTES: &str = "/v1/adoption/notes";

/// Examples of `platform adoption note`.
pub const EXAMPLES: &str = "\
Examples:
  platform adoption note deployment \"fraud model on a cloud endpoint\"
  platform adoption note experiment --count 12 --date 2026-11-20 \\
      \"sweep on rented GPUs\"
  platform adoption note help --count 4 \"questions in the chat\"";

/// `platform adoption note`.
#[derive(Debug, Subcommand)]
pub enum Note {
    /// Record models that were deployed without the platform
    Deployment(Counted),
    /// Record untracked experiments that ran on other machines
    Experiment(Counted),
    /// Record help requests made by chat, e-mail or in person
    Help(Counted),
    /// List notes, newest first
    List,
    /// Remove a note
    Remove {
        /// Its number
        #[arg(value_name = "NUMBER")]
        number: u64,
    },
}

/// What a note says.
#[derive(Debug, Args)]
pub struct Counted {
    /// What it was
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// How many
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: u32,
    /// The day, as 2026-11-20 [default: today]
    #[arg(long, value_name = "DATE")]
    date: Option<String>,
}

/// Runs one of its subcommands.
pub async fn run(client: &Client, printer: &Printer, verb: Note) -> Outcome {
    let (kind, counted) = match verb {
        Note::Deployment(counted) => (NoteKind::Deployment, counted),
        Note::Experiment(counted) => (NoteKind::Experiment, counted),
        Note::Help(counted) => (NoteKind::Help, counted),
        Note::List => {
            let list: NoteList = client.get(NOTES).await?;
            return printer.finish(&list, |paint| cli_views::adoption_notes(&list, paint));
        }
        Note::Remove { number } => {
            let note: NoteView = client.delete(&format!("{NOTES}/{number}")).await?;
            return printer.finish(&note, |_| {
                format!("removed {}", cli_views::adoption_note(&note))
            });
        }
    };
    let request = NoteRequest {
        kind,
        count: counted.count,
        date: counted.date,
        text: counted.text.unwrap_or_default(),
    };
    let note: NoteView = client.post(NOTES, &request).await?;
    printer.finish(&note, |_| {
        format!("added {}", cli_views::adoption_note(&note))
    })
}
