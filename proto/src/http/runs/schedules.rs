//! Schedules and alerts.

use crate::http::RunSpec;
use platform_spec::Triggers;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Request to create a schedule, or to replace its run and triggers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleRequest {
    /// Run specification. `{date}` and `{time}` in the command expand to the scheduled time.
    pub spec: RunSpec,
    /// Conditions that start a run.
    pub triggers: Triggers,
    /// Check the request and return the schedule, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// Details of a change to a schedule.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduleChangeRequest {
    /// Reason for pausing. Only used with `pause`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// A schedule, which starts runs automatically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleView {
    /// Name of the schedule.
    pub name: String,
    /// Tenant that owns the schedule and is charged for its runs.
    pub tenant: String,
    /// User on whose behalf runs are submitted.
    pub owner: String,
    /// The owner's tenant, if it differs from `tenant`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner_tenant: Option<String>,
    /// Run specification. Environment variables are hidden from users with the `viewer` role.
    pub spec: RunSpec,
    /// Conditions that start a run.
    pub triggers: Triggers,
    /// Who paused the schedule and why. Absent if it is active.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<String>,
    /// Next three cron times in the schedule's time zone, as RFC 3339.
    pub next_times: Vec<String>,
    /// Id of the run in progress, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Number of triggered runs that are not submitted yet because the schedule's current run has not ended.
    pub waiting: usize,
    /// Number of consecutive failed or rejected runs.
    pub failures: u32,
    /// Id of the run that last checked for new data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_check: Option<String>,
    /// Recent starts and their outcomes, newest first.
    pub history: Vec<ScheduleEntryView>,
}

/// A scheduled start and its outcome.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleEntryView {
    /// Scheduled time.
    pub due_us: u64,
    /// Scheduled time in the schedule's time zone, as RFC 3339.
    pub due: String,
    /// Trigger that fired.
    pub cause: String,
    /// Id of the run, if one was started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<String>,
    /// State of the run, `deleted`, or the reason why none was started.
    pub outcome: String,
}

/// Schedules.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ScheduleList {
    /// Schedules, by tenant and name.
    pub schedules: Vec<ScheduleView>,
}

/// A condition that needs attention. The alert clears when its cause is resolved.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertView {
    /// `down`, `degraded`, `drift` or `accuracy` for a deployment in production, or `schedule` for a schedule that has
    /// paused itself.
    pub kind: String,
    /// Affected tenant.
    pub tenant: String,
    /// Name of the model or schedule.
    pub subject: String,
    /// User who deployed the model or owns the schedule.
    pub owner: String,
    /// Description of the problem.
    pub message: String,
    /// Command that shows details.
    pub hint: String,
}

/// Alerts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AlertList {
    /// Alerts of the tenants visible to the caller.
    pub alerts: Vec<AlertView>,
}
