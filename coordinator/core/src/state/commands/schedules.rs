//! What people ask of schedules. What the leader does with them is in [`super::starts`].

use super::{Applied, Record, of_spec};
use crate::model::{
    DataCheck, Due, ModelName, PEOPLE_LEVEL, PIPELINES_LEVEL, Role, Schedule, SchedulePause,
    TenantName, Triggers, UserName, WorkloadSpec,
};
use crate::policy::{Refusal, RefusalKind, ensure};
use crate::state::{Event, Outcome, ScheduleKey, State};
use platform_spec::check_function_name;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Schedules of one tenant. The end of each of its runs looks at all of them.
const MOST_SCHEDULES: usize = 1_000;
/// Failures in a row that a schedule may be allowed.
const MOST_FAILURES: u32 = 1_000;
/// Models whose alerts one schedule may wait for.
const MOST_ALERTS: usize = 100;
/// Shortest time between two checks of data.
const SHORTEST_CHECK_MS: u64 = 1_000;
/// Longest reason for a pause, in bytes.
const LONGEST_REASON: usize = 4_096;

/// Create a schedule, or replace its run and its triggers. The caller becomes its owner, and a pause ends.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSchedule {
    /// Which.
    pub key: ScheduleKey,
    /// What to run.
    pub spec: Box<WorkloadSpec>,
    /// When. The API has checked the cron expression and the time zone, which takes a database of zones.
    pub triggers: Box<Triggers>,
    /// Caller.
    pub user: UserName,
    /// The caller's tenant.
    pub users_tenant: TenantName,
    /// The caller's role.
    pub role: Role,
}

impl SetSchedule {
    /// The schedule that this command would make, or why it is refused.
    pub fn admitted(&self, state: &State, now_us: u64) -> Result<Schedule, Refusal> {
        self.check_triggers(state)?;
        let known = state.schedule(&self.key).ok();
        let count = state
            .schedules
            .get(&self.key.tenant)
            .map_or(0, BTreeMap::len);
        ensure(known.is_some() || count < MOST_SCHEDULES, || {
            Refusal::refused(format!("tenant {} has {count} schedules", self.key.tenant))
                .allowed(format!("at most {MOST_SCHEDULES}"))
        })?;
        let mut schedule = Schedule {
            spec: WorkloadSpec {
                // So that a new owner of another tenant does not change who is charged.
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
        let check = schedule.check_run(self.key.name.as_str());
        for spec in check.into_iter().chain([schedule.spec.clone()]) {
            state.admit(&self.key.tenant, Some(self.role), spec)?;
        }
        let Some(known) = known.cloned() else {
            return Ok(schedule);
        };
        let address = |triggers: &Triggers| triggers.data.as_ref().map(|data| data.address.clone());
        if address(&known.triggers) == address(&self.triggers) {
            schedule.check = DataCheck {
                failures: 0,
                ..known.check
            };
        }
        schedule.former_owners = known.former_owners;
        schedule
            .former_owners
            .insert((known.owner, known.owners_tenant));
        schedule.due = known.due;
        schedule.current = known.current;
        schedule.history = known.history;
        Ok(schedule)
    }

    fn check_triggers(&self, state: &State) -> Result<(), Refusal> {
        let triggers = &*self.triggers;
        let has_one = triggers.cron.is_some() || triggers.data.is_some();
        ensure(
            has_one || triggers.after_pipeline.is_some() || !triggers.alerts.is_empty(),
            || {
                Refusal::invalid("nothing would start the schedule")
                    .allowed("--cron, --on-change, --on-alert or --after-pipeline")
            },
        )?;
        ensure(
            (1..=MOST_FAILURES).contains(&triggers.most_failures),
            || {
                Refusal::invalid(format!(
                    "{} failures in a row are asked for",
                    triggers.most_failures
                ))
                .allowed(format!("1 to {MOST_FAILURES}"))
            },
        )?;
        let every_ms = triggers
            .data
            .as_ref()
            .map_or(u64::MAX, |data| data.every_ms);
        ensure(every_ms >= SHORTEST_CHECK_MS, || {
            Refusal::invalid(format!("the data is to be checked every {every_ms} ms"))
                .allowed("at most once a second")
        })?;
        ensure(self.spec.after.is_empty(), || {
            Refusal::invalid("a schedule cannot wait for one certain run")
                .hint("to follow each run of a pipeline: --after-pipeline NAME")
        })?;
        ensure(triggers.alerts.len() <= MOST_ALERTS, || {
            Refusal::invalid(format!(
                "alerts of {} models are asked for",
                triggers.alerts.len()
            ))
            .allowed(format!("at most {MOST_ALERTS}"))
        })?;
        for model in &triggers.alerts {
            let deployment = ModelName::new(model)
                .ok()
                .and_then(|name| state.deployments.get(&name));
            ensure(
                deployment.is_some_and(|one| one.tenant == self.key.tenant),
                || {
                    let message = format!("tenant {} has not deployed {model:?}", self.key.tenant);
                    Refusal::new(RefusalKind::NotFound, message)
                        .hint("deploy it first; see what is served with: platform deployments list")
                },
            )?;
        }
        self.check_chain(state)
    }

    /// Refuses a schedule that would start itself again through the pipelines that follow it.
    fn check_chain(&self, state: &State) -> Result<(), Refusal> {
        let Some(first) = &self.triggers.after_pipeline else {
            return Ok(());
        };
        check_function_name(first)
            .map_err(|(wrong, allowed)| Refusal::invalid(wrong).allowed(allowed))?;
        let others = state.schedules.get(&self.key.tenant).into_iter().flatten();
        let others = others
            .filter(|(name, _)| **name != self.key.name)
            .map(|(_, one)| one);
        let mut before = BTreeSet::new();
        let mut open = vec![first];
        while let Some(pipeline) = open.pop() {
            if before.insert(pipeline) {
                let starters = others
                    .clone()
                    .filter(|one| one.spec.launch.pipeline.as_ref() == Some(pipeline));
                open.extend(starters.filter_map(|one| one.triggers.after_pipeline.as_ref()));
            }
        }
        match self
            .spec
            .launch
            .pipeline
            .as_ref()
            .filter(|own| before.contains(own))
        {
            Some(own) => Err(Refusal::refused(format!(
                "{own} would start itself again and again, by way of {first}"
            ))),
            None => Ok(()),
        }
    }
}

impl Applied for SetSchedule {
    fn feature_level(&self) -> u32 {
        PIPELINES_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let schedule = self.admitted(state, state.time_us)?;
        let schedules = state.schedules.entry(self.key.tenant.clone()).or_default();
        schedules.insert(self.key.name.clone(), schedule);
        Ok(vec![Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.key.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        // The address of the data may hold a signature.
        let triggers = Triggers {
            data: None,
            ..(*self.triggers).clone()
        };
        of_spec(&self.spec, &self.key.tenant, &self.user, Some(self.role))
            .with("source", &self.spec.source_sha256)
            .with("triggers", &triggers)
            .with(
                "check_every_ms",
                &self.triggers.data.as_ref().map(|data| data.every_ms),
            )
    }
}

/// What may be done with a schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ScheduleChange {
    /// Start nothing any more. A run that is under way continues.
    Pause {
        /// Why.
        reason: Option<String>,
    },
    /// Pause it for the reason of [`State::must_pause`]. Refused if that no longer holds: somebody may have resumed or taken
    /// over the schedule since the leader looked.
    PauseIfUnable,
    /// End a pause. Times that have passed meanwhile are not made up for.
    Resume,
    /// Start its run now, or after the one that is under way.
    Start,
    /// Give it to another owner, and end a pause.
    TakeOver {
        /// The new owner.
        user: UserName,
        /// Their tenant.
        users_tenant: TenantName,
    },
    /// Remove it. A run that is under way continues.
    Remove,
}

/// Pause, resume, start, take over or remove a schedule.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ChangeSchedule {
    /// Which.
    pub key: ScheduleKey,
    /// What.
    pub change: ScheduleChange,
}

impl ChangeSchedule {
    pub(super) fn action(&self) -> &'static str {
        match self.change {
            ScheduleChange::Pause { .. } | ScheduleChange::PauseIfUnable => "schedule.pause",
            ScheduleChange::Resume => "schedule.resume",
            ScheduleChange::Start => "schedule.trigger",
            ScheduleChange::TakeOver { .. } => "schedule.take-over",
            ScheduleChange::Remove => "schedule.remove",
        }
    }

    fn conflict(&self, why: &str) -> Refusal {
        Refusal::new(
            RefusalKind::Conflict,
            format!("schedule {} {why}", self.key.name),
        )
    }
}

fn pause(schedule: &mut Schedule, actor: &str, reason: Option<String>) {
    schedule.drop_due("the schedule was paused");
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

impl Applied for ChangeSchedule {
    fn feature_level(&self) -> u32 {
        match self.change {
            ScheduleChange::PauseIfUnable => PEOPLE_LEVEL,
            _ => PIPELINES_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
        let (now_us, name) = (state.time_us, &self.key.name);
        let access = state.owners_role(state.schedule(&self.key)?, now_us);
        let inability = match self.change {
            ScheduleChange::PauseIfUnable => state.must_pause(state.schedule(&self.key)?, now_us),
            _ => None,
        };
        let schedule = state.schedule_mut(&self.key)?;
        match &self.change {
            ScheduleChange::Pause { reason } => {
                ensure(
                    reason
                        .as_ref()
                        .is_none_or(|text| text.len() <= LONGEST_REASON),
                    || {
                        Refusal::invalid("the reason is too long")
                            .allowed(format!("{LONGEST_REASON} bytes"))
                    },
                )?;
                pause(schedule, actor, reason.clone());
            }
            ScheduleChange::PauseIfUnable => {
                let reason = inability.ok_or_else(|| self.conflict("can run again"))?;
                pause(schedule, actor, Some(reason));
            }
            ScheduleChange::Resume => {
                access.map_err(|why| {
                    self.conflict(&format!("cannot run: {why}")).hint(format!(
                        "an administrator of the team can: platform schedule take-over {name}"
                    ))
                })?;
                resume(schedule, now_us);
            }
            ScheduleChange::Start => {
                ensure(schedule.paused.is_none(), || {
                    self.conflict("is paused")
                        .hint(format!("platform schedule resume {name}"))
                })?;
                schedule.enqueue(Due {
                    at_us: now_us,
                    cause: format!("started by {actor}"),
                });
            }
            ScheduleChange::TakeOver { user, users_tenant } => {
                let owner = std::mem::replace(&mut schedule.owner, user.clone());
                let tenant = std::mem::replace(&mut schedule.owners_tenant, users_tenant.clone());
                schedule.former_owners.insert((owner, tenant));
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
                let reason = schedule.and_then(|one| state.must_pause(one, state.time_us));
                record.with("reason", &reason)
            }
            _ => record,
        }
    }
}
