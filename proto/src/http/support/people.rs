//! The directory of engineers, and notes for the adoption report. Dates are `YYYY-MM-DD` in the platform's time zone.

use platform_spec::NoteKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An engineer to import.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PersonRow {
    /// User name on the platform.
    pub user: String,
    /// Full name.
    pub name: Option<String>,
    /// E-mail address.
    pub email: Option<String>,
    /// Team.
    pub team: Option<String>,
    /// OS user names on the GPU nodes, in addition to `user`. Used to attribute off-platform GPU usage.
    #[serde(default)]
    pub os_users: Vec<String>,
    /// Start date, for example `2026-11-02`. Omit if the person has already joined.
    pub joined: Option<String>,
    /// Leaving date, if known.
    pub left: Option<String>,
}

/// Engineers to add to the directory, or to update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PeopleImport {
    /// The engineers.
    pub people: Vec<PersonRow>,
    /// Whether to mark previously imported engineers who are not in `people` as having left.
    #[serde(default)]
    pub replace: bool,
    /// Only report what would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// Result of an import.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeopleImported {
    /// New or returning users.
    pub added: Vec<String>,
    /// Users whose details or dates changed.
    pub changed: Vec<String>,
    /// Users marked as having left.
    pub left: Vec<String>,
    /// Whether this is the first import. Only the first import also counts for past weeks in the adoption report.
    pub first: bool,
    /// Whether this was a dry run.
    pub dry_run: bool,
}

/// An engineer, from an import or from SSO.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct PersonView {
    /// User name on the platform.
    pub user: String,
    /// Full name.
    pub name: Option<String>,
    /// E-mail address.
    pub email: Option<String>,
    /// Team.
    pub team: Option<String>,
    /// OS user names on the GPU nodes, in addition to `user`.
    pub os_users: Vec<String>,
    /// Where the entry comes from: `import`, `sign-on`, both or neither.
    pub sources: Vec<String>,
    /// Groups reported by the SSO provider.
    pub groups: Vec<String>,
    /// Whether the person is currently in the engineer headcount.
    pub counts: bool,
    /// Periods in which the person is in the headcount, oldest first.
    pub stays: Vec<StayView>,
}

/// A period in which a person is in the engineer headcount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StayView {
    /// Start date. Absent if it predates the platform's records.
    pub joined: Option<String>,
    /// Leaving date, if known.
    pub left: Option<String>,
}

/// The directory of engineers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PersonList {
    /// Engineers by user name, including those who have left.
    pub people: Vec<PersonView>,
}

/// The data that adoption reports hold about one person.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PersonRecord {
    /// The entry in the directory.
    pub person: PersonView,
    /// First login.
    pub first_login_us: Option<u64>,
    /// Time at which the person's first deployment started serving.
    pub first_deployment_us: Option<u64>,
    /// Time at which the person last submitted a run, logged an experiment or requested a deployment.
    pub last_use_us: Option<u64>,
    /// GPU time of the person's processes outside the platform, in this week and the three before, in microseconds.
    pub off_platform_gpu_us: u64,
    /// The person's recorded rejections, failures and help requests, oldest first.
    pub friction: Vec<FrictionView>,
}

/// A friction event: a rejection, failure or help request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrictionView {
    /// Time of the event.
    pub at_us: u64,
    /// The command, without its arguments.
    pub command: String,
    /// Human-readable cause.
    pub cause: String,
}

/// A manual entry for the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoteRequest {
    /// Kind of activity.
    pub kind: NoteKind,
    /// Number of occurrences.
    pub count: u32,
    /// Date of the activity, for example `2026-11-02`. Defaults to today.
    pub date: Option<String>,
    /// Description of the activity.
    #[serde(default)]
    pub text: String,
}

/// A manual entry of the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteView {
    /// Number of the note.
    pub number: u64,
    /// Kind of activity.
    pub kind: NoteKind,
    /// Number of occurrences.
    pub count: u32,
    /// Date of the activity.
    pub date: String,
    /// Description of the activity.
    pub text: String,
    /// Author of the note.
    pub by: String,
}

/// All manual entries of the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteList {
    /// Notes, newest first.
    pub notes: Vec<NoteView>,
}

/// The directory entry of a person before their removal.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PersonRemoved {
    /// The entry.
    #[serde(flatten)]
    pub person: PersonView,
    /// With `forget`: what is erased besides the imported entry.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub erased: Vec<String>,
    /// With `forget`: what stays.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remains: Vec<String>,
}
