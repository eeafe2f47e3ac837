//! The directory of engineers, and notes for the adoption report. Dates are `YYYY-MM-DD` in the platform's time zone.

use platform_spec::NoteKind;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// One engineer of an import.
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
    /// User names on the GPU nodes, beside `user` itself. GPU use outside the platform is attributed by them.
    #[serde(default)]
    pub os_users: Vec<String>,
    /// First day, as `2026-11-02`. Absent: the person is there already.
    pub joined: Option<String>,
    /// Last day. Absent: none is known.
    pub left: Option<String>,
}

/// Engineers to add to the directory, or to update.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PeopleImport {
    /// The engineers.
    pub people: Vec<PersonRow>,
    /// Whether everybody who was imported earlier and is not in `people` stops counting.
    #[serde(default)]
    pub replace: bool,
    /// Only report what would change.
    #[serde(default)]
    pub dry_run: bool,
}

/// What an import has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PeopleImported {
    /// Users who are new, or back.
    pub added: Vec<String>,
    /// Users whose details or dates changed.
    pub changed: Vec<String>,
    /// Users who stop counting.
    pub left: Vec<String>,
    /// Whether it is the first import. Only that one counts for past weeks too.
    pub first: bool,
    /// Whether nothing was changed.
    pub dry_run: bool,
}

/// An engineer, from an import or from sign-on.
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
    /// User names on the GPU nodes, beside `user` itself.
    pub os_users: Vec<String>,
    /// Where the entry comes from: `import`, `sign-on`, both or neither.
    pub sources: Vec<String>,
    /// Groups that the sign-on provider has reported.
    pub groups: Vec<String>,
    /// Whether the person counts as an engineer now.
    pub counts: bool,
    /// When the person counts as an engineer, oldest first.
    pub stays: Vec<StayView>,
}

/// Days on which a person counts as an engineer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StayView {
    /// First day. Absent: since before the platform's records.
    pub joined: Option<String>,
    /// Last day. Absent: none is known.
    pub left: Option<String>,
}

/// The directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PersonList {
    /// Engineers by user name, with those who have left.
    pub people: Vec<PersonView>,
}

/// What the reports know about one person.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PersonRecord {
    /// The entry in the directory.
    pub person: PersonView,
    /// First login.
    pub first_login_us: Option<u64>,
    /// When the first model that the person deployed answered requests.
    pub first_deployment_us: Option<u64>,
    /// When the person last submitted a run, logged an experiment or asked for a deployment.
    pub last_use_us: Option<u64>,
    /// GPU time of the person's processes outside the platform, in this week and the three before, in microseconds.
    pub off_platform_gpu_us: u64,
    /// Refusals, failures and calls for help that are kept of the person, oldest first.
    pub friction: Vec<FrictionView>,
}

/// One time that something got in a person's way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FrictionView {
    /// When it happened.
    pub at_us: u64,
    /// The command, without its arguments.
    pub command: String,
    /// The cause, in words.
    pub cause: String,
}

/// A manual entry for the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NoteRequest {
    /// What is counted.
    pub kind: NoteKind,
    /// How many.
    pub count: u32,
    /// Day on which it happened, as `2026-11-02`. Absent: today.
    pub date: Option<String>,
    /// What it was.
    #[serde(default)]
    pub text: String,
}

/// A manual entry of the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteView {
    /// Number of the note.
    pub number: u64,
    /// What is counted.
    pub kind: NoteKind,
    /// How many.
    pub count: u32,
    /// Day on which it happened.
    pub date: String,
    /// What it was.
    pub text: String,
    /// User who noted it.
    pub by: String,
}

/// All manual entries of the adoption report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NoteList {
    /// Notes, newest first.
    pub notes: Vec<NoteView>,
}
