//! `platform calendar`, and the reminder of the next event that is printed after other commands.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::{Args, Subcommand};
use cli_client::{Client, parse};
use cli_output::Printer;
use cli_output::failure::{Failure, Outcome, exit};
use platform_proto::http::{
    CalendarEntry, CalendarKind, CalendarList, CalendarNotice, CalendarView, NoticePlace,
    NoticeRequest, Repeat,
};
use std::time::Duration;

const EXAMPLES: &str = "\
Examples:
  platform calendar add office-hours 'Ask us anything' --at 2027-01-12T14:00 \\
      --repeat weekly --place 'room 4'
  platform calendar add tip 'platform runs explain RUN says why a run waits'";

const HOUR_MS: u64 = 3_600_000;
/// Timeout for fetching the event reminder. Short, because the request delays the command's exit.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// `platform calendar`.
#[derive(Debug, Subcommand)]
pub enum Calendar {
    /// List upcoming events
    List {
        /// Include past events
        #[arg(long)]
        all: bool,
    },
    /// Add a single or recurring event
    Add(Add),
    /// Remove an event and all its recurrences
    Remove {
        /// Event ID from `platform calendar list`
        #[arg(value_name = "ID")]
        id: u64,
        /// Show the event without removing it
        #[arg(long)]
        dry_run: bool,
    },
}

/// `platform calendar add`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct Add {
    /// Kind of event
    #[arg(value_name = "KIND", value_parser = enum_parser(&CalendarKind::ALL, CalendarKind::as_str))]
    kind: CalendarKind,
    /// Event title, or the text of a tip
    #[arg(value_name = "TITLE")]
    title: String,
    /// First start, in the platform's time zone: 2027-01-12T14:00 [default for a tip: now]
    #[arg(long, value_name = "WHEN")]
    at: Option<String>,
    /// Duration [default: 1h; a tip is shown for 7d]
    #[arg(long = "for", value_name = "TIME", value_parser = parse::duration_ms)]
    duration_ms: Option<u64>,
    /// Recurrence; monthly keeps the weekday, as in "second Tuesday"
    #[arg(long, value_name = "RULE", value_parser = enum_parser(&Repeat::ALL, Repeat::as_str))]
    repeat: Option<Repeat>,
    /// Last day of the recurrence, such as 2027-06-30
    #[arg(long, value_name = "DATE", requires = "repeat")]
    until: Option<String>,
    /// Location: a room or a link
    #[arg(long, value_name = "TEXT")]
    place: Option<String>,
}

fn enum_parser<T: Copy + Send + Sync>(
    all: &'static [T],
    name: fn(T) -> &'static str,
) -> impl TypedValueParser<Value = T> {
    let names = PossibleValuesParser::new(all.iter().map(|value| name(*value)));
    names.try_map(move |given| {
        all.iter()
            .copied()
            .find(|value| name(*value) == given)
            .ok_or("invalid value")
    })
}

impl Add {
    fn entry(self) -> Result<CalendarEntry, Failure> {
        let is_tip = self.kind == CalendarKind::Tip;
        let start = self.at.or_else(|| is_tip.then(|| "now".to_owned()));
        Ok(CalendarEntry {
            kind: self.kind,
            title: self.title,
            place: self.place,
            start: start.ok_or_else(|| {
                Failure::usage("the event has no start time").hint("add --at 2027-01-12T14:00")
            })?,
            duration_ms: self.duration_ms.unwrap_or(if is_tip {
                7 * 24 * HOUR_MS
            } else {
                HOUR_MS
            }),
            repeat: self.repeat,
            until: self.until,
        })
    }
}

/// Lists, adds or removes calendar events, such as office hours and workshops.
pub async fn run(client: &Client, printer: &Printer, subcommand: Calendar) -> Outcome {
    match subcommand {
        Calendar::List { all } => {
            let mut list: CalendarList = client.get("/v1/calendar").await?;
            list.events.retain(|event| all || event.next.is_some());
            printer.result(&list, |paint| cli_views::calendar(&list.events, paint))?;
        }
        Calendar::Add(add) => {
            let event: CalendarView = client.post("/v1/calendar", &add.entry()?).await?;
            printer.result(&event, |paint| {
                cli_views::calendar(std::slice::from_ref(&event), paint)
            })?;
        }
        Calendar::Remove { id, dry_run } => {
            let list: CalendarList = client.get("/v1/calendar").await?;
            let event = list
                .events
                .into_iter()
                .find(|event| event.id == id)
                .ok_or_else(|| {
                    Failure::not_found(format!("calendar event {id} not found"))
                        .hint("see the events with: platform calendar list --all")
                })?;
            if !dry_run {
                client
                    .delete::<CalendarList>(&format!("/v1/calendar/{id}"))
                    .await?;
            }
            printer.result(&event, |paint| {
                cli_views::calendar(std::slice::from_ref(&event), paint)
            })?;
            printer.note(if dry_run {
                "nothing was changed"
            } else {
                "removed"
            });
        }
    }
    Ok(exit::DONE)
}

/// Prints a reminder of the next event after a command, at most once a week per user. Ignores errors.
pub async fn announce(client: &Client, printer: &Printer) {
    // Do not fetch the reminder if it cannot be printed: the server would count it as shown for this week.
    if printer.json || printer.quiet {
        return;
    }
    let (client, request) = (
        client.with_retry_timeout(Duration::ZERO),
        NoticeRequest {
            place: NoticePlace::Terminal,
        },
    );
    let response = client.post::<CalendarNotice>("/v1/calendar/notice", &request);
    if let Ok(Ok(CalendarNotice { event: Some(event) })) =
        tokio::time::timeout(NOTICE_TIMEOUT, response).await
    {
        printer.note(&cli_views::calendar_notice(&event, printer.err));
    }
}
