//! The entries of the platform team's calendar.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An event in the platform team's calendar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CalendarEntry {
    /// Kind of event.
    pub kind: CalendarKind,
    /// Event title, or the text of a tip.
    pub title: String,
    /// Location: a room or a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// Start of the first occurrence in the platform's time zone, for example `2027-01-12T14:00`.
    pub start: String,
    /// Duration of the event, or display time of a tip.
    pub duration_ms: u64,
    /// Recurrence. Absent for a one-off event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat: Option<Repeat>,
    /// Last day on which an occurrence may start, for example `2027-06-30`. Absent: no end date.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<String>,
}

/// Kind of an event in the calendar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CalendarKind {
    /// The platform team answers questions.
    OfficeHours,
    /// A piece of advice, which is shown for some days.
    Tip,
    /// A training session.
    Workshop,
    /// The platform team presents its roadmap.
    RoadmapPreview,
    /// The platform team asks users about their work.
    UserInterview,
}

impl CalendarKind {
    pub const ALL: [Self; 5] = [
        Self::OfficeHours,
        Self::Tip,
        Self::Workshop,
        Self::RoadmapPreview,
        Self::UserInterview,
    ];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::OfficeHours => "office-hours",
            Self::Tip => "tip",
            Self::Workshop => "workshop",
            Self::RoadmapPreview => "roadmap-preview",
            Self::UserInterview => "user-interview",
        }
    }
}

/// Recurrence of an event. The local time is preserved across daylight saving changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Repeat {
    /// Every week.
    Weekly,
    /// Every second week.
    Fortnightly,
    /// On the same weekday of every month, such as the second Tuesday. A fifth Tuesday repeats on the last Tuesday.
    Monthly,
}

impl Repeat {
    pub const ALL: [Self; 3] = [Self::Weekly, Self::Fortnightly, Self::Monthly];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Weekly => "weekly",
            Self::Fortnightly => "fortnightly",
            Self::Monthly => "monthly",
        }
    }
}
