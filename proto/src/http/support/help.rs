//! Help requests, onboarding buddies and the platform team's calendar.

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
    /// Id of the related run, or `last` for the caller's latest run, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// Preview the help request without opening it.
    #[serde(default)]
    pub dry_run: bool,
}

/// A request for help.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpView {
    /// Number of the request. 0 in a dry run.
    pub id: u64,
    /// User who opened the request.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Creation time.
    pub asked_us: u64,
    /// The question.
    pub question: String,
    /// Snapshot of the related run when the request was opened.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<HelpRun>,
    /// Resolution. Absent while the request is open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closed: Option<HelpClosed>,
}

/// The run attached to a help request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpRun {
    /// Name of the run.
    pub name: String,
    /// The run's id and state, with an explanation.
    pub explanation: Explanation,
    /// Tail of the run's log. Empty in lists.
    pub log: String,
    /// Why the log could not be read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub log_error: Option<String>,
}

/// Resolution of a help request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct HelpClosed {
    /// User who closed the request.
    pub by: String,
    /// Time at which the request was closed.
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

/// Closes a help request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CloseRequest {
    /// The answer for the user who asked, at most 2,000 characters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<String>,
}

/// Onboarding buddy assignments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BuddyList {
    /// Users with their buddies: the colleagues assigned to help them.
    pub buddies: Vec<Buddy>,
    /// Users who volunteer as buddies for newcomers.
    pub volunteers: Vec<String>,
    /// Newcomers who have no buddy yet.
    pub waiting: Vec<String>,
}

/// Assigns a buddy to a user.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BuddyRequest {
    /// Name of the buddy, who need not be a volunteer.
    pub buddy: String,
}

/// The platform team's calendar.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarList {
    /// Events, sorted by their next start time, with past events last.
    pub events: Vec<CalendarView>,
}

/// An event of the calendar with its next start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarView {
    /// Number of the event.
    pub id: u64,
    /// The event as it was entered.
    pub entry: CalendarEntry,
    /// Start of the current or next occurrence. Absent for past events.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_us: Option<u64>,
    /// `next_us` formatted in the platform's time zone, for example `Tue 2027-01-12 14:00 Europe/Berlin`.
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

/// Request for an upcoming event to announce.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoticeRequest {
    /// Where the client would show the announcement.
    pub place: NoticePlace,
}

/// An announcement for the client to show.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalendarNotice {
    /// Event to announce. Absent if none is upcoming, or the caller saw an announcement in `place` in the past week.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<CalendarView>,
}

/// Enables or disables counting of friction events: rejections, failures and help requests.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FrictionCounting {
    /// Whether counting is enabled.
    pub on: bool,
}
