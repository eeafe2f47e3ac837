//! `platform adoption note`: manual records of activity outside the platform.

use clap::{Args, Subcommand};
use cli_client::Client;
use cli_output::Printer;
use cli_output::failure::Outcome;
use platform_proto::http::{NoteKind, NoteList, NoteRequest, NoteView};

const NOTES_PATH: &str = "/v1/adoption/notes";

/// Usage examples for the help of `platform adoption note`.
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
    Deployment(NoteArgs),
    /// Record untracked experiments that ran on other machines
    Experiment(NoteArgs),
    /// Record help requests made by chat, e-mail or in person
    Help(NoteArgs),
    /// List notes, newest first
    List,
    /// Remove a note
    Remove {
        /// Note number
        #[arg(value_name = "NUMBER")]
        number: u64,
    },
}

/// Arguments for adding a note.
#[derive(Debug, Args)]
pub struct NoteArgs {
    /// Description of the activity
    #[arg(value_name = "TEXT")]
    text: Option<String>,
    /// Number of occurrences
    #[arg(long, value_name = "N", default_value_t = 1)]
    count: u32,
    /// Date, such as 2026-11-20 [default: today]
    #[arg(long, value_name = "DATE")]
    date: Option<String>,
}

/// Adds, lists or removes notes, the manual records of activity outside the platform.
pub async fn run(client: &Client, printer: &Printer, subcommand: Note) -> Outcome {
    let (kind, args) = match subcommand {
        Note::Deployment(args) => (NoteKind::Deployment, args),
        Note::Experiment(args) => (NoteKind::Experiment, args),
        Note::Help(args) => (NoteKind::Help, args),
        Note::List => {
            let list: NoteList = client.get(NOTES_PATH).await?;
            return printer.finish(&list, |paint| cli_views::adoption_notes(&list, paint));
        }
        Note::Remove { number } => {
            let note: NoteView = client.delete(&format!("{NOTES_PATH}/{number}")).await?;
            return printer.finish(&note, |_| {
                format!("removed {}", cli_views::adoption_note(&note))
            });
        }
    };
    let request = NoteRequest {
        kind,
        count: args.count,
        date: args.date,
        text: args.text.unwrap_or_default(),
    };
    let note: NoteView = client.post(NOTES_PATH, &request).await?;
    printer.finish(&note, |_| {
        format!("added {}", cli_views::adoption_note(&note))
    })
}
