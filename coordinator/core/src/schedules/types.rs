//! Schedules: runs that start by themselves.

use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Overlap, RunId, ScheduleName, TenantName, Triggers, UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// Starts that may wait for the run before them: six weeks of an hourly schedule.
pub const MAX_PENDING_STARTS: usize = 1_000;
/// Entries that the history of a schedule keeps. The audit log has the older ones.
const MAX_HISTORY: usize = 50;
/// The tag by which the run that checks data tells what it found.
pub const FINGERPRINT_TAG: &str = "data.fingerprint";
/// A check that hangs must not end all further checks.
const CHECK_TIMEOUT_MS: u64 = 3_600_000;
/// Python module that the run of a check executes.
pub const CHECK_MODULE: &str = "engineersofai_platform.pipelines.check";

/// A run that starts by itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// What to run, as it was asked for. Each start is admitted by the policy of its time.
    pub spec: WorkloadSpec,
    /// When.
    pub triggers: Triggers,
    /// The user in whose name it runs.
    pub owner: UserName,
    /// The owner's tenant. It differs from the schedule's for a platform administrator.
    pub owners_tenant: TenantName,
    /// Users who owned it before. Its runs may replace their releases.
    pub former_owners: BTreeSet<(UserName, TenantName)>,
    /// Why it starts nothing.
    pub paused: Option<SchedulePause>,
    /// Times of its cron expression up to this one have been handled.
    pub handled_us: u64,
    /// The state of its data trigger.
    pub check: DataCheck,
    /// Starts that wait for the run before them, oldest first.
    pub due: VecDeque<ScheduledStart>,
    /// Its run, until that has ended.
    pub current: Option<RunId>,
    /// Runs in a row that failed or were refused.
    pub failures: u32,
    /// What became of its latest starts, oldest first.
    pub history: VecDeque<ScheduleEntry>,
}

/// Why a schedule starts nothing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SchedulePause {
    /// Actor who paused it.
    pub by: String,
    /// Why.
    pub reason: Option<String>,
}

/// What a schedule knows of the data that it watches.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DataCheck {
    /// What the last successful check found.
    pub fingerprint: Option<String>,
    /// The run of the latest check.
    pub run: Option<RunId>,
    /// Whether the result of that run is still to come.
    pub is_open: bool,
    /// When that run was submitted.
    pub began_us: u64,
    /// Checks in a row that failed or were refused.
    pub failures: u32,
}

/// A reason to start a schedule's run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledStart {
    /// The time for which it runs.
    pub at_us: u64,
    /// Why, for people.
    pub cause: String,
}

/// What became of a start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduleEntry {
    /// The start.
    pub due: ScheduledStart,
    /// Its run, or why there is none.
    pub run: Result<RunId, String>,
}

impl Schedule {
    /// Whether a start would be refused, because a run is under way or about to start.
    pub fn would_reject(&self) -> bool {
        self.triggers.overlap == Overlap::Refuse && (self.current.is_some() || !self.due.is_empty())
    }

    /// Whether its data is to be checked now.
    pub fn is_check_due(&self, now_us: u64) -> bool {
        let is_due = self.triggers.data.as_ref().is_some_and(|data| {
            now_us
                >= self
                    .check
                    .began_us
                    .saturating_add(data.every_ms.saturating_mul(1000))
        });
        is_due && !self.check.is_open && !self.would_reject()
    }

    /// Why it has to pause, if it has failed too often.
    pub fn failure_limit_reason(&self) -> Option<String> {
        let limit = self.triggers.most_failures;
        if self.failures >= limit {
            let last = self
                .history
                .iter()
                .rev()
                .find_map(|entry| entry.run.as_ref().ok());
            let rejection = self
                .history
                .back()
                .and_then(|entry| entry.run.as_ref().err());
            let last = rejection
                .cloned()
                .or_else(|| last.map(|run| format!("see {run}")));
            let last = last.unwrap_or_default();
            return Some(format!(
                "its last {} failed: {last}",
                pluralize(limit, "run")
            ));
        }
        let see = self.check.run.map(|run| format!(": see {run}"));
        (self.check.failures >= limit).then(|| {
            let checks = pluralize(limit, "check");
            format!(
                "its last {checks} of the data failed{}",
                see.unwrap_or_default()
            )
        })
    }

    /// Adds to the history.
    pub fn record(&mut self, due: ScheduledStart, run: Result<RunId, String>) {
        if self.history.len() == MAX_HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(ScheduleEntry { due, run });
    }

    /// The run for a start. `local_time` is its time in the schedule's zone, as RFC 3339.
    pub fn run_spec(&self, local_time: &str) -> WorkloadSpec {
        let date = local_time.split('T').next().unwrap_or_default();
        let fill = |arg: &String| arg.replace("{date}", date).replace("{time}", local_time);
        WorkloadSpec {
            command: self.spec.command.iter().map(fill).collect(),
            ..self.spec.clone()
        }
    }

    /// The run that takes the fingerprint of its data. It has the packages and secrets of the schedule's run, and no
    /// devices.
    pub fn data_check_spec(&self, name: &str) -> Option<WorkloadSpec> {
        let address = &self.triggers.data.as_ref()?.address;
        let command = ["python", "-m", CHECK_MODULE, address];
        Some(WorkloadSpec {
            name: format!("check data of {name}"),
            command: command.map(str::to_owned).into(),
            time_limit_ms: Some(CHECK_TIMEOUT_MS),
            ..self.spec.helper_spec()
        })
    }
}

fn pluralize(count: u32, noun: &str) -> String {
    match count {
        1 => noun.to_owned(),
        _ => format!("{count} {noun}s"),
    }
}

/// Schedules by tenant and name.
pub type Schedules = BTreeMap<TenantName, BTreeMap<ScheduleName, Schedule>>;

/// Names a schedule.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleKey {
    /// The tenant that it belongs to.
    pub tenant: TenantName,
    /// Its name there.
    pub name: ScheduleName,
}

impl fmt::Display for ScheduleKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.tenant, self.name)
    }
}

impl ScheduleKey {
    /// The refusal for a schedule that does not exist.
    pub fn not_found(&self) -> Rejection {
        let message = format!("tenant {} has no schedule {}", self.tenant, self.name);
        Rejection::new(RejectionKind::NotFound, message)
            .hint("list schedules with: platform schedule list")
    }
}
