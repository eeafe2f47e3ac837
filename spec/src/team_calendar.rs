//! The entries of the platform team's calendar.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An event in the platform team's calendar.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CalendarEntry {
    /// What kind of event it is.
    pub kind: CalendarKind,
    /// Its title, or the text of a tip.
    pub title: String,
    /// Where it takes place: a room or a link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
    /// Its first start in the platform's time zone, for example `2027-01-12T14:00`.
    pub start: String,
    /// How long it lasts. A tip is shown for this long.
    pub duration_ms: u64,
    /// How often it repeats. Absent: it takes place once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repeat: Option<Repeat>,
    /// Last day on which it may start, for example `2027-06-30`. Absent: it repeats until it is removed.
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
    /// A training.
    Workshop,
    /// The platform team shows what it plans.
    RoadmapPreview,
    /// The platform team asks users about their work.
    UserInterview,
}

impl CalendarKind {
    /// Every kind.
    pub const ALL: [Self; 5] = [
        Self::OfficeHours,
        Self::Tip,
        Self::Workshop,
        Self::RoadmapPreview,
        Self::UserInterview,
    ];

    /// As written in the API.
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

/// How often an event repeats. It keeps its local time when the clocks change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Repeat {
    /// Every week.
    Weekly,
    /// Every second week.
    Fortnightly,
    /// On the same weekday of every month, such as the second Tuesday. A fifth weekday means the last.
    Monthly,
}

impl Repeat {
    /// Every interval.
    pub const ALL: [Self; 3] = [Self::Weekly, Self::Fortnightly, Self::Monthly];

    /// As written in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Weekly => "weekly",
            Self::Fortnightly => "fortnightly",
            Self::Monthly => "monthly",
        }
    }
}
