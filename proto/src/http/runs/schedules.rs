//! Schedules, and alerts.

use crate::http::RunSpec;
use platform_spec::Triggers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request to create a schedule, or to replace its run and triggers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleRequest {
    /// What to run. `{date}` and `{time}` in the command become the time for which it runs.
    pub spec: RunSpec,
    /// When to run it.
    pub triggers: Triggers,
    /// Check the request and return the schedule, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// Details of a change to a schedule.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleChangeRequest {
    /// With `pause`: why.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A run that starts by itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleView {
    /// Its name.
    pub name: String,
    /// Tenant that it belongs to, and that is charged.
    pub tenant: String,
    /// User in whose name it runs.
    pub owner: String,
    /// What it runs. Viewers do not see the environment variables.
    pub spec: RunSpec,
    /// When.
    pub triggers: Triggers,
    /// Who has paused it, and why. Absent: it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// The next three times of its cron expression, in its time zone, as RFC 3339.
    pub next_times: Vec<String>,
    /// Its run, until that has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Number of starts that wait for it.
    pub waiting: usize,
    /// Number of runs in a row that failed or were refused.
    pub failures: u32,
    /// Run of the latest check of its data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_check: Option<String>,
    /// What became of its latest starts, newest first.
    pub history: Vec<ScheduleEntryView>,
}

/// What became of a start of a schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleEntryView {
    /// The time for which it was due.
    pub due_us: u64,
    /// The same in the schedule's time zone, as RFC 3339.
    pub due: String,
    /// Why it was due.
    pub cause: String,
    /// Id of its run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// State of that run, or why there is none.
    pub outcome: String,
}

/// Schedules.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleList {
    /// By tenant and name.
    pub schedules: Vec<ScheduleView>,
}

/// Something that needs attention. An alert ends with its cause.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertView {
    /// `drift` or `accuracy` of a model in production, or `schedule` for one that has paused itself.
    pub kind: String,
    /// Tenant that it concerns.
    pub tenant: String,
    /// Name of the model or schedule.
    pub subject: String,
    /// Who deployed the model, or owns the schedule.
    pub owner: String,
    /// What is wrong.
    pub message: String,
    /// The command that tells more.
    pub hint: String,
}

/// Alerts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// Those of the tenants that the caller may see.
    pub alerts: Vec<AlertView>,
}
