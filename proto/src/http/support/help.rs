//! Requests for help, buddies, and the platform team's calendar.

use crate::http::{CalendarEntry, Explanation};
use platform_spec::Buddy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A question to the platform team.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AskRequest {
    /// The question, at most 2,000 characters.
    pub question: String,
    /// Id of the run that it is about, or `last` for the caller's newest run if there is one. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Return what the team would see, and open no request.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request for help.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpView {
    /// Number of the request. 0 in a dry run.
    pub id: u64,
    /// Who asked.
    pub user: String,
    /// Their tenant.
    pub tenant: String,
    /// When they asked.
    pub asked_us: u64,
    /// The question.
    pub question: String,
    /// The run that it is about, as it was at that time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<HelpRun>,
    /// How it was closed. Absent: it is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<HelpClosed>,
}

/// The run of a request for help.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpRun {
    /// Name of the run.
    pub name: String,
    /// Its id and state, and why it waited, ran or had ended.
    pub explanation: Explanation,
    /// The last lines of its log. Empty in a list.
    pub log: String,
    /// Why the log could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_error: Option<String>,
}

/// The end of a request for help.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpClosed {
    /// Who closed it.
    pub by: String,
    /// When it was closed.
    pub at_us: u64,
    /// The answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
}

/// Requests for help.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpList {
    /// The requests, oldest first.
    pub requests: Vec<HelpView>,
}

/// How a request for help is closed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloseRequest {
    /// The answer for the user who asked, at most 2,000 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
}

/// Who helps whom.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BuddyList {
    /// Users who have a buddy.
    pub buddies: Vec<Buddy>,
    /// Users who are given newcomers.
    pub volunteers: Vec<String>,
    /// Newcomers who have no buddy yet.
    pub waiting: Vec<String>,
}

/// The buddy that a user is to have.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuddyRequest {
    /// Name of the buddy, who need not be a volunteer.
    pub buddy: String,
}

/// The platform team's calendar.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarList {
    /// The events by their next start, past ones last.
    pub events: Vec<CalendarView>,
}

/// An event of the calendar with its next start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarView {
    /// Number of the event.
    pub id: u64,
    /// The event as it was entered.
    pub entry: CalendarEntry,
    /// Start of its current or next occurrence. Absent: it is over.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_us: Option<u64>,
    /// The same time for people, in the platform's time zone, for example `Tue 2027-01-12 14:00 Europe/Berlin`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// Where an event is announced.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum NoticePlace {
    /// At the end of `platform run`.
    Terminal,
    /// In the console.
    Console,
}

/// A client's offer to announce an event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoticeRequest {
    /// Where it would be shown.
    pub place: NoticePlace,
}

/// What a client is to announce.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarNotice {
    /// The event. Absent: none is coming, or the caller has seen one in this place within a week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<CalendarView>,
}

/// Whether friction is counted.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrictionCounting {
    /// Whether it is counted.
    pub on: bool,
}
