//! Stored state of schedules.

use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::datasets::DataInput;
use platform_spec::{
    Overlap, Pool, PoolName, RunId, ScheduleName, TenantName, Triggers, UserName, WorkloadSpec,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

/// Maximum starts per schedule that are triggered but not yet submitted: six weeks of an hourly schedule.
pub const MAX_PENDING_STARTS: usize = 1_000;
/// Maximum history entries per schedule. Older ones remain in the audit log.
const MAX_HISTORY: usize = 50;
/// Tag in which the run that checks a schedule's data for changes reports the data's fingerprint.
pub const FINGERPRINT_TAG: &str = "data.fingerprint";
/// Time limit of a run that checks for new data, so that a hung check does not block later ones.
const CHECK_TIMEOUT_MS: u64 = 3_600_000;
pub const CHECK_MODULE: &str = "engineersofai_platform.pipelines.check";

/// A run spec with the triggers that start it automatically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Schedule {
    /// Spec as submitted. Each start goes through admission under the policy in effect at that time.
    pub spec: WorkloadSpec,
    pub triggers: Triggers,
    /// User on whose behalf runs are submitted.
    pub owner: UserName,
    /// The owner's tenant. Can differ from the schedule's tenant if the owner is a platform administrator.
    pub owners_tenant: TenantName,
    /// Previous owners of the schedule. The schedule's runs may replace model releases that these users made.
    pub former_owners: BTreeSet<(UserName, TenantName)>,
    pub paused: Option<SchedulePause>,
    /// Time up to which cron times have been processed.
    pub handled_us: u64,
    pub check: DataCheck,
    /// Starts that were triggered but whose runs have not been submitted yet, oldest first.
    pub due: VecDeque<ScheduledStart>,
    /// Run in progress.
    pub current: Option<RunId>,
    /// Number of consecutive failed or rejected runs.
    pub failures: u32,
    /// Results of the most recent starts, oldest first.
    pub history: VecDeque<ScheduleEntry>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SchedulePause {
    pub by: String,
    pub reason: Option<String>,
}

/// State of the periodic check that triggers a schedule when its data changes.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct DataCheck {
    /// Fingerprint from the last successful check.
    pub fingerprint: Option<String>,
    pub run: Option<RunId>,
    /// Whether the result of the latest check is pending.
    pub is_open: bool,
    /// Submission time of the latest check.
    pub began_us: u64,
    /// Number of consecutive failed or rejected checks.
    pub failures: u32,
}

/// A request to start a schedule's run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledStart {
    pub at_us: u64,
    /// Human-readable description of the trigger.
    pub cause: String,
}

/// An entry in a schedule's history.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduleEntry {
    pub due: ScheduledStart,
    /// The submitted run, or the reason why none was submitted.
    pub run: Result<RunId, String>,
}

/// The versions that the leader found for the data sets of one start.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ScheduledData {
    /// The schedule's sources at that time.
    pub requested: BTreeMap<String, DataInput>,
    pub resolved: Result<BTreeMap<String, DataInput>, String>,
}

impl Schedule {
    /// Returns whether the schedule refuses overlapping runs and already has a run in progress or a pending start.
    pub fn would_reject(&self) -> bool {
        self.triggers.overlap == Overlap::Refuse && (self.current.is_some() || !self.due.is_empty())
    }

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

    /// Returns the pause reason if runs or data checks have reached the limit on consecutive failures.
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

    /// Appends a history entry, evicting the oldest if the history is full.
    pub fn record(&mut self, due: ScheduledStart, run: Result<RunId, String>) {
        if self.history.len() == MAX_HISTORY {
            self.history.pop_front();
        }
        self.history.push_back(ScheduleEntry { due, run });
    }

    /// Builds the run spec for a start. `local_time` is RFC 3339 in the schedule's time zone.
    pub fn run_spec(&self, local_time: &str) -> WorkloadSpec {
        let date = local_time.split('T').next().unwrap_or_default();
        let fill = |arg: &String| arg.replace("{date}", date).replace("{time}", local_time);
        WorkloadSpec {
            command: self.spec.command.iter().map(fill).collect(),
            ..self.spec.clone()
        }
    }

    /// Builds the spec of the data check run. It has the scheduled run's packages, secrets and volumes, but no GPUs.
    pub fn data_check_spec(
        &self,
        name: &str,
        pools: &BTreeMap<PoolName, Pool>,
    ) -> Option<WorkloadSpec> {
        let address = &self.triggers.data.as_ref()?.address;
        let command = ["python", "-m", CHECK_MODULE, address];
        let mut helper = self.spec.helper_spec();
        helper.launch.volumes.clone_from(&self.spec.launch.volumes);

        // Admission would reject a limit above a maximum. Without a pool in the spec, it has yet to choose one.
        let is_candidate = |pool: &&Pool| match helper.pool {
            Some(_) => helper.pools().any(|name| *name == pool.name),
            None => pool.name == PoolName::default_pool() || pool.provisioning.is_some(),
        };
        let maximums_ms = pools
            .values()
            .filter(is_candidate)
            .filter_map(|pool| pool.max_time_limit_ms);
        let limit_ms = maximums_ms.fold(CHECK_TIMEOUT_MS, u64::min);

        Some(WorkloadSpec {
            name: format!("check data of {name}"),
            command: command.map(str::to_owned).into(),
            time_limit_ms: Some(limit_ms),
            ..helper
        })
    }

    /// Adds a pending start, subject to the schedule's rule for overlapping runs. Does nothing while it is paused.
    pub fn trigger(&mut self, due: ScheduledStart) {
        if self.paused.is_some() {
            return;
        }
        match self.triggers.overlap {
            Overlap::Refuse if self.would_reject() => {
                let busy = self
                    .current
                    .map_or("another start".to_owned(), |run| run.to_string());
                self.record(due, Err(format!("refused: {busy} had not ended")));
            }
            Overlap::Replace => {
                self.drop_pending("replaced by a later start");
                self.enqueue(due);
            }
            Overlap::Refuse | Overlap::Queue => self.enqueue(due),
        }
    }

    /// Adds to the schedule's pending starts, or records a rejection if there are already `MAX_PENDING_STARTS`.
    pub fn enqueue(&mut self, due: ScheduledStart) {
        match self.due.len() < MAX_PENDING_STARTS {
            true => self.due.push_back(due),
            false => self.record(
                due,
                Err(format!("refused: {MAX_PENDING_STARTS} starts were waiting")),
            ),
        }
    }

    pub fn drop_pending(&mut self, reason: &str) {
        while let Some(due) = self.due.pop_front() {
            self.record(due, Err(reason.to_owned()));
        }
    }
}

fn pluralize(count: u32, noun: &str) -> String {
    match count {
        1 => noun.to_owned(),
        _ => format!("{count} {noun}s"),
    }
}

pub type Schedules = BTreeMap<TenantName, BTreeMap<ScheduleName, Schedule>>;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleKey {
    pub tenant: TenantName,
    /// Name, unique within the tenant.
    pub name: ScheduleName,
}

impl fmt::Display for ScheduleKey {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}/{}", self.tenant, self.name)
    }
}

impl ScheduleKey {
    pub fn not_found(&self) -> Rejection {
        let message = format!("tenant {} has no schedule {}", self.tenant, self.name);
        Rejection::new(RejectionKind::NotFound, message)
            .hint("list schedules with: platform schedule list")
    }
}
