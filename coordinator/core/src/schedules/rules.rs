//! Schedules: what makes one due, and what follows from the end of its run.
//!
//! Whatever triggers a schedule only adds a start to its queue. The leader then proposes that start as a command of its
//! own, so each run has its audit entry, and a new leader neither repeats nor loses one.

use super::types::{Due, MOST_DUE, Schedule, ScheduleKey};
use crate::runs::{RunOutcome, RunPhase};
use crate::state::State;
use coordinator_admission::Refusal;
use platform_spec::{LEADER, ModelName, Overlap, PEOPLE_LEVEL, Role, RunId, TenantName, UserName};
use std::collections::BTreeMap;

impl Schedule {
    /// Adds a start, as the overlap rule says. A paused schedule ignores it.
    pub(super) fn trigger(&mut self, due: Due) {
        if self.paused.is_some() {
            return;
        }
        match self.triggers.overlap {
            Overlap::Refuse if self.would_refuse() => {
                let busy = self
                    .current
                    .map_or("another start".to_owned(), |run| run.to_string());
                self.note(due, Err(format!("refused: {busy} had not ended")));
            }
            Overlap::Replace => {
                self.drop_due("replaced by a later start");
                self.enqueue(due);
            }
            Overlap::Refuse | Overlap::Queue => self.enqueue(due),
        }
    }

    /// Adds a start behind all others.
    pub(crate) fn enqueue(&mut self, due: Due) {
        match self.due.len() < MOST_DUE {
            true => self.due.push_back(due),
            false => self.note(due, Err(format!("refused: {MOST_DUE} starts were waiting"))),
        }
    }

    pub(crate) fn drop_due(&mut self, why: &str) {
        while let Some(due) = self.due.pop_front() {
            self.note(due, Err(why.to_owned()));
        }
    }
}

impl State {
    /// Every schedule.
    pub fn schedules(&self) -> impl Iterator<Item = (ScheduleKey, &Schedule)> {
        self.schedules.iter().flat_map(|(tenant, schedules)| {
            schedules.iter().map(|(name, schedule)| {
                let (tenant, name) = (tenant.clone(), name.clone());
                (ScheduleKey { tenant, name }, schedule)
            })
        })
    }

    /// One schedule.
    pub fn schedule(&self, key: &ScheduleKey) -> Result<&Schedule, Refusal> {
        let schedule = self
            .schedules
            .get(&key.tenant)
            .and_then(|all| all.get(&key.name));
        schedule.ok_or_else(|| key.unknown())
    }

    pub(crate) fn schedule_mut(&mut self, key: &ScheduleKey) -> Result<&mut Schedule, Refusal> {
        let schedule = self
            .schedules
            .get_mut(&key.tenant)
            .and_then(|all| all.get_mut(&key.name));
        schedule.ok_or_else(|| key.unknown())
    }

    /// The role with which a schedule's owner may submit at this time, or why they may not.
    pub fn owners_role(&self, schedule: &Schedule, now_us: u64) -> Result<Role, String> {
        let (owner, home) = (&schedule.owner, &schedule.owners_tenant);
        let needed = match schedule.spec.tenant.as_ref() {
            Some(tenant) if tenant != home => Role::PlatformAdmin,
            _ => Role::Member,
        };
        // By earlier rules a platform administrator of another tenant did not count as the owner.
        let counts = self.rules() >= PEOPLE_LEVEL || self.has_user(owner, home);
        self.role_of(owner, home, now_us)
            .filter(|role| counts && role.includes(needed))
            .ok_or_else(|| format!("its owner {} has no access any more", schedule.owner))
    }

    /// Why a schedule has to pause itself.
    pub fn must_pause(&self, schedule: &Schedule, now_us: u64) -> Option<String> {
        let no_access = self.owners_role(schedule, now_us).err();
        no_access.or_else(|| schedule.failed_too_often())
    }

    /// Whether a run was started by a schedule that this user once owned.
    pub fn is_of_former_schedule(
        &self,
        run: RunId,
        user: &UserName,
        users_tenant: &TenantName,
    ) -> bool {
        let tenant = self.runs.get(&run).map(|run| &run.tenant);
        let schedules = tenant.and_then(|tenant| self.schedules.get(tenant));
        let mut schedules = schedules.into_iter().flat_map(BTreeMap::values);
        let former = (user.clone(), users_tenant.clone());
        schedules.any(|one| one.current == Some(run) && one.former_owners.contains(&former))
    }

    /// Counts the failure of a schedule's run, and triggers the schedules that follow a pipeline.
    pub(crate) fn tell_schedules_of_end(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        let (RunPhase::Ended { outcome, .. }, Some(schedules)) =
            (&run.phase, self.schedules.get_mut(&run.tenant))
        else {
            return;
        };
        let pipeline = self.pipelines.runs.get(&id).map(|pipeline| &pipeline.name);
        let succeeded = pipeline.filter(|_| *outcome == RunOutcome::Succeeded);
        for schedule in schedules.values_mut() {
            if schedule.current == Some(id) {
                schedule.current = None;
                match outcome {
                    RunOutcome::Succeeded => schedule.failures = 0,
                    RunOutcome::Failed => schedule.failures += 1,
                    RunOutcome::Cancelled => {}
                }
            } else if let Some(name) = succeeded
                && schedule.triggers.after_pipeline.as_ref() == Some(name)
            {
                schedule.trigger(Due {
                    at_us: self.time_us,
                    cause: format!("{name} succeeded in {id}"),
                });
            }
        }
    }

    /// Triggers the schedules that wait for alerts of a model.
    pub(crate) fn raise_alert(&mut self, model: &ModelName, cause: &str) {
        let tenant = self
            .deployments
            .get(model)
            .map(|deployment| &deployment.tenant);
        let schedules = tenant.and_then(|tenant| self.schedules.get_mut(tenant));
        for schedule in schedules.into_iter().flat_map(BTreeMap::values_mut) {
            if schedule
                .triggers
                .alerts
                .iter()
                .any(|one| one == model.as_str())
            {
                schedule.trigger(Due {
                    at_us: self.time_us,
                    cause: cause.to_owned(),
                });
            }
        }
    }

    /// What needs somebody's attention, in the tenants that `sees` accepts.
    pub fn alerts(&self, sees: &dyn Fn(&TenantName) -> bool) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for deployment in self.deployments.values().filter(|one| sees(&one.tenant)) {
            let Some(release) = deployment
                .production
                .and_then(|one| deployment.releases.get(&one))
            else {
                continue;
            };
            let found = [
                ("drift", release.drift_words()),
                ("accuracy", release.accuracy_words()),
            ];
            alerts.extend(found.into_iter().filter_map(|(kind, words)| {
                Some(Alert {
                    kind,
                    tenant: deployment.tenant.clone(),
                    subject: deployment.model.to_string(),
                    owner: release.by.clone(),
                    words: words?,
                })
            }));
        }
        for (key, schedule) in self.schedules().filter(|(key, _)| sees(&key.tenant)) {
            if let Some(pause) = schedule.paused.as_ref().filter(|pause| pause.by == LEADER) {
                let reason = pause.reason.as_deref().unwrap_or_default();
                alerts.push(Alert {
                    kind: "schedule",
                    words: format!("schedule {} has paused itself: {reason}", key.name),
                    subject: key.name.to_string(),
                    tenant: key.tenant,
                    owner: schedule.owner.clone(),
                });
            }
        }
        alerts
    }
}

/// Something that needs attention. It is derived from the state, and ends with its cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// `drift`, `accuracy` or `schedule`.
    pub kind: &'static str,
    /// Whose model or schedule it concerns.
    pub tenant: TenantName,
    /// Name of the model or schedule.
    pub subject: String,
    /// Who deployed the model, or owns the schedule.
    pub owner: UserName,
    /// What is wrong.
    pub words: String,
}
