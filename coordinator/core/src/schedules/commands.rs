//! Commands for managing schedules (users) and starting their runs (the leader).
//!
//! Each leader command carries the state that the leader observed and is a no-op if that state is stale. It is
//! therefore safe to propose a command twice, or from two leaders.

use super::types::{
    DataCheck, Schedule, ScheduleKey, SchedulePause, ScheduledData, ScheduledStart,
};
use crate::audit::{Record, spec_record};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{
    DATASETS_LEVEL, INTEGRITY_LEVEL, LEADER, Missed, ModelName, Overlap, PEOPLE_LEVEL,
    PIPELINES_LEVEL, Role, RunId, TenantName, Triggers, UserName, WorkloadSpec,
    check_function_name, user_actor,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Maximum schedules per tenant. All of them are scanned whenever one of the tenant's runs ends.
const MAX_SCHEDULES: usize = 1_000;
/// Upper bound for a schedule's limit on consecutive failures.
const MAX_FAILURES: u32 = 1_000;
/// Maximum number of models whose alerts can trigger one schedule.
const MAX_ALERTS: usize = 100;
const MIN_CHECK_INTERVAL_MS: u64 = 1_000;
const MAX_REASON_BYTES: usize = 4_096;

/// Creates a schedule or replaces its spec and triggers. Makes the caller the owner and clears any pause.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSchedule {
    pub key: ScheduleKey,
    pub spec: Box<WorkloadSpec>,
    /// Triggers. The API has already validated the cron expression and time zone, which needs the tz database.
    pub triggers: Box<Triggers>,
    pub user: UserName,
    /// The caller's tenant.
    pub users_tenant: TenantName,
    pub role: Role,
}

impl SetSchedule {
    /// Validates the command and returns the resulting schedule.
    pub fn admit(&self, state: &State, now_us: u64) -> Result<Schedule, Rejection> {
        self.check_triggers(state)?;
        let existing = state.schedule(&self.key).ok();
        let count = state
            .schedules
            .get(&self.key.tenant)
            .map_or(0, BTreeMap::len);
        ensure(existing.is_some() || count < MAX_SCHEDULES, || {
            Rejection::refused(format!(
                "tenant {} already has {count} schedules",
                self.key.tenant
            ))
            .allowed(format!("at most {MAX_SCHEDULES}"))
        })?;
        let mut schedule = Schedule {
            spec: WorkloadSpec {
                // Pin the tenant in the spec, so that the same tenant pays even if another tenant's user takes over.
                tenant: Some(self.key.tenant.clone()),
                ..(*self.spec).clone()
            },
            triggers: (*self.triggers).clone(),
            owner: self.user.clone(),
            owners_tenant: self.users_tenant.clone(),
            former_owners: BTreeSet::new(),
            paused: None,
            handled_us: now_us,
            check: DataCheck::default(),
            due: VecDeque::new(),
            current: None,
            failures: 0,
            history: VecDeque::new(),
        };
        let check = schedule.data_check_spec(self.key.name.as_str(), &state.pools);
        for spec in check.into_iter().chain([schedule.spec.clone()]) {
            state.admit(&self.key.tenant, Some(self.role), spec)?;
        }
        let Some(existing) = existing.cloned() else {
            return Ok(schedule);
        };
        let address = |triggers: &Triggers| triggers.data.as_ref().map(|data| data.address.clone());
        if address(&existing.triggers) == address(&self.triggers) {
            schedule.check = DataCheck {
                failures: 0,
                ..existing.check
            };
        }
        schedule.former_owners = existing.former_owners;
        schedule
            .former_owners
            .insert((existing.owner, existing.owners_tenant));
        schedule.due = existing.due;
        schedule.current = existing.current;
        schedule.history = existing.history;
        Ok(schedule)
    }

    fn check_triggers(&self, state: &State) -> Result<(), Rejection> {
        let triggers = &*self.triggers;
        let has_trigger = triggers.cron.is_some() || triggers.data.is_some();
        ensure(
            has_trigger || triggers.after_pipeline.is_some() || !triggers.alerts.is_empty(),
            || {
                Rejection::invalid("the schedule has no trigger")
                    .allowed("--cron, --on-change, --on-alert or --after-pipeline")
            },
        )?;
        ensure((1..=MAX_FAILURES).contains(&triggers.most_failures), || {
            Rejection::invalid(format!(
                "a limit of {} consecutive failures is out of range",
                triggers.most_failures
            ))
            .allowed(format!("1 to {MAX_FAILURES}"))
        })?;
        let interval_ms = triggers
            .data
            .as_ref()
            .map_or(u64::MAX, |data| data.every_ms);
        ensure(interval_ms >= MIN_CHECK_INTERVAL_MS, || {
            Rejection::invalid(format!(
                "a data check interval of {interval_ms} ms is too short"
            ))
            .allowed("at most once a second")
        })?;
        ensure(self.spec.after.is_empty(), || {
            Rejection::invalid("a schedule cannot depend on a specific run")
                .hint("to start after each run of a pipeline, use: --after-pipeline NAME")
        })?;
        ensure(triggers.alerts.len() <= MAX_ALERTS, || {
            Rejection::invalid(format!(
                "too many alert triggers: {} models",
                triggers.alerts.len()
            ))
            .allowed(format!("at most {MAX_ALERTS}"))
        })?;
        for model in &triggers.alerts {
            let deployment = ModelName::new(model)
                .ok()
                .and_then(|name| state.deployments.get(&name));
            ensure(
                deployment.is_some_and(|one| one.tenant == self.key.tenant),
                || {
                    let message = format!("tenant {} has not deployed {model:?}", self.key.tenant);
                    Rejection::new(RejectionKind::NotFound, message)
                        .hint("deploy it first; list deployments with: platform deployments list")
                },
            )?;
        }
        self.check_cycle(state)
    }

    /// Rejects a schedule that would trigger itself through a chain of pipelines.
    fn check_cycle(&self, state: &State) -> Result<(), Rejection> {
        let Some(first) = &self.triggers.after_pipeline else {
            return Ok(());
        };
        check_function_name(first)
            .map_err(|(message, allowed)| Rejection::invalid(message).allowed(allowed))?;
        let others = state.schedules.get(&self.key.tenant).into_iter().flatten();
        let others = others
            .filter(|(name, _)| **name != self.key.name)
            .map(|(_, one)| one);
        let mut upstream = BTreeSet::new();
        let mut pending = vec![first];
        while let Some(pipeline) = pending.pop() {
            if upstream.insert(pipeline) {
                let starters = others
                    .clone()
                    .filter(|one| one.spec.launch.pipeline.as_ref() == Some(pipeline));
                pending.extend(starters.filter_map(|one| one.triggers.after_pipeline.as_ref()));
            }
        }
        match self
            .spec
            .launch
            .pipeline
            .as_ref()
            .filter(|own| upstream.contains(own))
        {
            Some(own) => Err(Rejection::refused(format!(
                "trigger cycle: {own} would start itself through {first}"
            ))),
            None => Ok(()),
        }
    }
}

impl CommandHandler for SetSchedule {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL.max(self.spec.feature_level())
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let schedule = self.admit(state, state.time_us)?;
        let schedules = state.schedules.entry(self.key.tenant.clone()).or_default();
        schedules.insert(self.key.name.clone(), schedule);
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        // Omit the data URL, which may contain a signature.
        let triggers = Triggers {
            data: None,
            ..(*self.triggers).clone()
        };
        spec_record(&self.spec, &self.key.tenant, &self.user, Some(self.role))
            .with("source", &self.spec.source_sha256)
            .with("triggers", &triggers)
            .with(
                "check_every_ms",
                &self.triggers.data.as_ref().map(|data| data.every_ms),
            )
    }
}

/// An operation on an existing schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleChange {
    /// Stops starting new runs. The current run continues.
    Pause { reason: Option<String> },
    /// Pauses the schedule if [`State::auto_pause_reason`] still returns a reason. Otherwise the change is rejected,
    /// for example because the schedule was resumed or taken over after the leader checked.
    PauseIfUnable,
    /// Resumes the schedule. Cron times that passed during the pause are skipped.
    Resume,
    /// Starts a run now, or after the current run ends.
    Start,
    /// Transfers ownership and resumes the schedule.
    TakeOver {
        user: UserName,
        users_tenant: TenantName,
    },
    /// Removes the schedule. The current run continues.
    Remove,
}

/// Pause, resume, start, take over or remove a schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeSchedule {
    pub key: ScheduleKey,
    pub change: ScheduleChange,
}

impl ChangeSchedule {
    pub(crate) fn action(&self) -> &'static str {
        match self.change {
            ScheduleChange::Pause { .. } | ScheduleChange::PauseIfUnable => "schedule.pause",
            ScheduleChange::Resume => "schedule.resume",
            ScheduleChange::Start => "schedule.trigger",
            ScheduleChange::TakeOver { .. } => "schedule.take-over",
            ScheduleChange::Remove => "schedule.remove",
        }
    }

    fn conflict(&self, reason: &str) -> Rejection {
        Rejection::new(
            RejectionKind::Conflict,
            format!("schedule {} {reason}", self.key.name),
        )
    }
}

fn pause(schedule: &mut Schedule, actor: &str, reason: Option<String>) {
    schedule.drop_pending("the schedule was paused");
    let by = actor.to_owned();
    schedule.paused = Some(SchedulePause { by, reason });
}

fn resume(schedule: &mut Schedule, now_us: u64) {
    if schedule.paused.take().is_some() {
        schedule.handled_us = now_us;
        schedule.failures = 0;
        schedule.check.failures = 0;
    }
}

impl CommandHandler for ChangeSchedule {
    fn feature_level(&self) -> u32 {
        match self.change {
            ScheduleChange::PauseIfUnable => PEOPLE_LEVEL,
            _ => PIPELINES_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let (now_us, name) = (state.time_us, &self.key.name);
        let access = state.owner_role(state.schedule(&self.key)?, now_us);
        let pause_reason = match self.change {
            ScheduleChange::PauseIfUnable => {
                state.auto_pause_reason(state.schedule(&self.key)?, now_us)
            }
            _ => None,
        };
        let schedule = state.schedule_mut(&self.key)?;
        match &self.change {
            ScheduleChange::Pause { reason } => {
                ensure(
                    reason
                        .as_ref()
                        .is_none_or(|text| text.len() <= MAX_REASON_BYTES),
                    || {
                        Rejection::invalid("the reason is too long")
                            .allowed(format!("{MAX_REASON_BYTES} bytes"))
                    },
                )?;
                pause(schedule, actor, reason.clone());
            }
            ScheduleChange::PauseIfUnable => {
                let reason =
                    pause_reason.ok_or_else(|| self.conflict("no longer needs to be paused"))?;
                pause(schedule, actor, Some(reason));
            }
            ScheduleChange::Resume => {
                access.map_err(|error| {
                    self.conflict(&format!("cannot run: {error}")).hint(format!(
                        "a tenant administrator can take it over with: platform schedule take-over {name}"
                    ))
                })?;
                resume(schedule, now_us);
            }
            ScheduleChange::Start => {
                ensure(schedule.paused.is_none(), || {
                    self.conflict("is paused")
                        .hint(format!("platform schedule resume {name}"))
                })?;
                schedule.enqueue(ScheduledStart {
                    at_us: now_us,
                    cause: format!("started by {actor}"),
                });
            }
            ScheduleChange::TakeOver { user, users_tenant } => {
                let owner = std::mem::replace(&mut schedule.owner, user.clone());
                let tenant = std::mem::replace(&mut schedule.owners_tenant, users_tenant.clone());
                schedule.former_owners.insert((owner, tenant));
                if let Some(spender) = &mut schedule.spec.spender {
                    spender.person = user.clone();
                    spender.limited_tokens.clear();
                }
                resume(schedule, now_us);
            }
            ScheduleChange::Remove => {
                let schedules = state.schedules.entry(self.key.tenant.clone()).or_default();
                schedules.remove(name);
                state.schedules.retain(|_, schedules| !schedules.is_empty());
            }
        }
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, state: &State) -> Record {
        let schedule = state.schedule(&self.key).ok();
        let record = Record::default().with("owner", &schedule.map(|one| &one.owner));
        match &self.change {
            ScheduleChange::Pause { reason } => record.with("reason", reason),
            ScheduleChange::PauseIfUnable => {
                let reason = schedule.and_then(|one| state.auto_pause_reason(one, state.time_us));
                record.with("reason", &reason)
            }
            _ => record,
        }
    }
}

const MISSED: &str = "missed time";
const DURING_CATCH_UP: &str = "cron time during catch-up";

/// Returns whether the current run or a pending start is making up for cron times missed during an outage.
fn is_catching_up(schedule: &Schedule) -> bool {
    let current = schedule
        .history
        .iter()
        .filter(|entry| schedule.current.is_some_and(|run| entry.run == Ok(run)));
    let mut starts = current.map(|entry| &entry.due).chain(&schedule.due);
    starts.any(|due| [MISSED, DURING_CATCH_UP].contains(&due.cause.as_str()))
}

/// Records that cron times of a schedule have become due.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteTimes {
    pub key: ScheduleKey,
    /// The value of [`Schedule::handled_us`] that the leader saw when it computed the due cron times.
    pub after_us: u64,
    /// Cron times that passed while no leader was running, oldest first.
    pub missed_us: Vec<u64>,
    /// Cron time that has just become due, if any.
    pub punctual_us: Option<u64>,
}

impl CommandHandler for NoteTimes {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let rules = state.rules();
        let schedule = state.schedule_mut(&self.key)?;
        let is_current = schedule.handled_us == self.after_us && schedule.paused.is_none();
        let last_us = self.punctual_us.or(self.missed_us.last().copied());
        let (Some(cron), Some(last_us), true) = (&schedule.triggers.cron, last_us, is_current)
        else {
            return Ok(Vec::new());
        };
        let catch_up_count = match cron.missed {
            Missed::All => self.missed_us.len(),
            Missed::Once if self.punctual_us.is_none() => 1,
            Missed::Once | Missed::Skip => 0,
        };
        let runs_all = cron.missed == Missed::All && rules >= INTEGRITY_LEVEL;
        schedule.handled_us = last_us;
        let due = |at_us: u64, cause: &str| ScheduledStart {
            at_us,
            cause: cause.to_owned(),
        };
        let (skipped, run) = self
            .missed_us
            .split_at(self.missed_us.len() - catch_up_count);
        for at_us in skipped {
            schedule.record(due(*at_us, MISSED), Err("skipped".to_owned()));
        }
        for at_us in run {
            schedule.enqueue(due(*at_us, MISSED));
        }
        match self.punctual_us.map(|at_us| due(at_us, "cron time")) {
            // Keep the start that is due now, even while the schedule is still catching up on missed cron times.
            Some(ScheduledStart { at_us, .. }) if runs_all && is_catching_up(schedule) => {
                schedule.enqueue(due(at_us, DURING_CATCH_UP))
            }
            Some(due) if !run.is_empty() => schedule.enqueue(due),
            Some(due) => schedule.trigger(due),
            None => {}
        }
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("time_us", &self.punctual_us)
            .with_list("missed_us", &self.missed_us)
    }
}

/// Submits the run for a schedule's next pending start, or first stops the current run if the start replaces it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StartScheduled {
    pub key: ScheduleKey,
    /// The start that the leader saw first in the schedule's list of pending starts.
    pub due: ScheduledStart,
    /// Scheduled time in the schedule's time zone, as RFC 3339.
    pub local_time: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<Box<ScheduledData>>,
}

impl State {
    /// Returns a schedule's next start, unless that start must wait for the schedule's current run to end.
    pub fn next_start<'a>(&self, schedule: &'a Schedule) -> Option<&'a ScheduledStart> {
        let current = schedule.current.and_then(|run| self.runs.get(&run));
        let replaces = schedule.triggers.overlap == Overlap::Replace
            && schedule
                .due
                .front()
                .filter(|due| due.cause != DURING_CATCH_UP)
                .is_some_and(|due| current.is_some_and(|run| due.at_us > run.submitted_us));
        let is_free = current.is_none_or(|run| replaces && run.cancelled.is_none());
        schedule.due.front().filter(|_| is_free)
    }

    /// Whether a schedule may submit runs.
    fn is_active(&self, schedule: &Schedule) -> bool {
        schedule.paused.is_none() && self.auto_pause_reason(schedule, self.time_us).is_none()
    }

    /// Submits a run on behalf of the schedule's owner. Returns its id or the rejection message.
    fn submit_scheduled(
        &mut self,
        key: &ScheduleKey,
        spec: &WorkloadSpec,
        events: &mut Vec<Event>,
    ) -> Result<RunId, String> {
        let schedule = self.schedule(key).map_err(|error| error.message)?;
        let role = self.owner_role(schedule, self.time_us)?;
        let (user, tenant) = (schedule.owner.clone(), schedule.owners_tenant.clone());
        let run = RunId(self.next_run);
        let submitted = self.submit(
            spec,
            &tenant,
            &user,
            Some(role),
            &user_actor(&user, &tenant),
        );
        events.extend(submitted.map_err(|rejection| format!("refused: {}", rejection.message))?);
        Ok(run)
    }
}

/// Returns the audit subject: the submitted run if there is one, otherwise the schedule.
fn run_or_schedule(events: &[Event], key: &ScheduleKey) -> String {
    let run = events.iter().find_map(|event| match event {
        Event::RunQueued { run, .. } => Some(run.to_string()),
        _ => None,
    });
    run.unwrap_or_else(|| key.to_string())
}

impl CommandHandler for StartScheduled {
    fn feature_level(&self) -> u32 {
        self.data
            .as_ref()
            .map_or(PIPELINES_LEVEL, |_| DATASETS_LEVEL)
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let schedule = state.schedule(&self.key)?;
        if !state.is_active(schedule) || state.next_start(schedule) != Some(&self.due) {
            return Ok(Vec::new());
        }
        if let Some(run) = schedule.current {
            // Only cancel for now. The replacement starts after this run ends, so the two never write at once.
            let reason = format!("replaced by a later start of schedule {}", self.key.name);
            return state.cancel(run, LEADER, Some(reason));
        }
        let mut spec = schedule.run_spec(&self.local_time);
        let data = match &self.data {
            _ if spec.launch.data.is_empty() => Ok(BTreeMap::new()),
            Some(data) if data.requested == spec.launch.data => data.resolved.clone(),
            // The schedule has changed since the leader read it.
            _ => return Ok(Vec::new()),
        };
        let mut events = vec![Event::ScheduleChanged];
        let run = data.and_then(|data| {
            spec.launch.data = data;
            state.submit_scheduled(&self.key, &spec, &mut events)
        });
        if let Some(pipeline) = run
            .as_ref()
            .ok()
            .and_then(|run| state.pipelines.runs.get_mut(run))
        {
            pipeline.started_by = Some((self.key.name.clone(), self.due.cause.clone()));
        }
        let schedule = state.schedule_mut(&self.key)?;
        schedule.due.pop_front();
        schedule.current = run.as_ref().ok().copied();
        schedule.failures += u32::from(run.is_err());
        schedule.record(self.due.clone(), run);
        Ok(events)
    }

    fn subject(&self, events: &[Event]) -> String {
        run_or_schedule(events, &self.key)
    }

    fn record(&self, state: &State) -> Record {
        let schedule = state.schedule(&self.key).ok();
        let replaced = schedule
            .and_then(|one| one.current)
            .map(|run| run.to_string());
        Record::default()
            .with("schedule", &self.key.to_string())
            .with("user", &schedule.map(|one| &one.owner))
            .with("source", &schedule.map(|one| &one.spec.source_sha256))
            .with("cause", &self.due.cause)
            .with("time", &self.local_time)
            .with("replaces", &replaced)
            .with(
                "data",
                &self
                    .data
                    .as_ref()
                    .and_then(|data| data.resolved.as_ref().ok()),
            )
    }
}

/// Submits a run that computes a fingerprint of the data that a schedule watches, to detect new data.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CheckData {
    pub key: ScheduleKey,
}

impl CommandHandler for CheckData {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let now_us = state.time_us;
        let schedule = state.schedule(&self.key)?;
        let is_due = state.is_active(schedule) && schedule.is_check_due(now_us);
        let Some(spec) = schedule
            .data_check_spec(self.key.name.as_str(), &state.pools)
            .filter(|_| is_due)
        else {
            return Ok(Vec::new());
        };
        let mut events = vec![Event::ScheduleChanged];
        let run = state.submit_scheduled(&self.key, &spec, &mut events);
        let schedule = state.schedule_mut(&self.key)?;
        schedule.check.began_us = now_us;
        schedule.check.is_open = run.is_ok();
        schedule.check.run = run.as_ref().ok().copied();
        if run.is_err() {
            schedule.check.failures += 1;
            let cause = "check of the data".to_owned();
            schedule.record(
                ScheduledStart {
                    at_us: now_us,
                    cause,
                },
                run,
            );
        }
        Ok(events)
    }

    fn subject(&self, events: &[Event]) -> String {
        run_or_schedule(events, &self.key)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("schedule", &self.key.to_string())
    }
}

/// Records the result of the run that checked a schedule's data for changes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteFingerprint {
    pub key: ScheduleKey,
    pub run: RunId,
    /// Fingerprint of the data, or `None` if the check failed.
    pub fingerprint: Option<String>,
}

impl CommandHandler for NoteFingerprint {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let at_us = state.time_us;
        let schedule = state.schedule_mut(&self.key)?;
        if !schedule.check.is_open || schedule.check.run != Some(self.run) {
            return Ok(Vec::new());
        }
        schedule.check.is_open = false;
        let Some(fingerprint) = &self.fingerprint else {
            schedule.check.failures += 1;
            return Ok(vec![Event::ScheduleChanged]);
        };
        schedule.check.failures = 0;
        // If no run can start now, keep the old fingerprint so that the next check detects the change.
        if schedule.paused.is_none() && !schedule.would_reject() {
            let existing = schedule.check.fingerprint.replace(fingerprint.clone());
            if existing.is_some_and(|existing| existing != *fingerprint) {
                let cause = "the data has changed".to_owned();
                schedule.trigger(ScheduledStart { at_us, cause });
            }
        }
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("run", &self.run.to_string())
            .with("fingerprint", &self.fingerprint)
    }
}
