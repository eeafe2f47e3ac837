//! Schedule triggers and the handling of finished runs.
//!
//! A trigger only adds a start to the schedule's queue. The leader then proposes that start as a separate command, so
//! each run gets an audit entry and a leader change neither repeats nor loses a start.

use super::types::{Schedule, ScheduleKey, ScheduledStart};
use crate::runs::{RunOutcome, RunPhase};
use crate::state::State;
use coordinator_admission::Rejection;
use platform_spec::{LEADER, ModelName, PEOPLE_LEVEL, Role, RunId, TenantName, UserName};
use std::collections::BTreeMap;

impl State {
    pub fn schedules(&self) -> impl Iterator<Item = (ScheduleKey, &Schedule)> {
        self.schedules.iter().flat_map(|(tenant, schedules)| {
            schedules.iter().map(|(name, schedule)| {
                let (tenant, name) = (tenant.clone(), name.clone());
                (ScheduleKey { tenant, name }, schedule)
            })
        })
    }

    pub fn schedule(&self, key: &ScheduleKey) -> Result<&Schedule, Rejection> {
        let schedule = self
            .schedules
            .get(&key.tenant)
            .and_then(|all| all.get(&key.name));
        schedule.ok_or_else(|| key.not_found())
    }

    pub(crate) fn schedule_mut(&mut self, key: &ScheduleKey) -> Result<&mut Schedule, Rejection> {
        let schedule = self
            .schedules
            .get_mut(&key.tenant)
            .and_then(|all| all.get_mut(&key.name));
        schedule.ok_or_else(|| key.not_found())
    }

    /// Returns the role under which the schedule's owner can submit at `now_us`, or the reason why they cannot.
    pub fn owner_role(&self, schedule: &Schedule, now_us: u64) -> Result<Role, String> {
        let (owner, home) = (&schedule.owner, &schedule.owners_tenant);
        let required = match schedule.spec.tenant.as_ref() {
            Some(tenant) if tenant != home => Role::PlatformAdmin,
            _ => Role::Member,
        };
        // Below feature level `PEOPLE_LEVEL`, keep the old rule that the owner must be a user of the `home` tenant.
        let is_eligible = self.rules() >= PEOPLE_LEVEL || self.has_user(owner, home);
        self.role_of(owner, home, now_us)
            .filter(|role| is_eligible && role.includes(required))
            .ok_or_else(|| format!("its owner {} has no access any more", schedule.owner))
    }

    /// Returns the reason, if any, why the schedule must be paused automatically.
    pub fn auto_pause_reason(&self, schedule: &Schedule, now_us: u64) -> Option<String> {
        let no_access = self.owner_role(schedule, now_us).err();
        no_access.or_else(|| schedule.failure_limit_reason())
    }

    pub fn is_former_schedule_owner(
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

    /// Updates the failure count of the run's schedule and fires `after_pipeline` triggers.
    pub(crate) fn update_schedules_on_end(&mut self, id: RunId) {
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
                schedule.trigger(ScheduledStart {
                    at_us: self.time_us,
                    cause: format!("{name} succeeded in {id}"),
                });
            }
        }
    }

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
                schedule.trigger(ScheduledStart {
                    at_us: self.time_us,
                    cause: cause.to_owned(),
                });
            }
        }
    }

    /// Returns the active alerts of the tenants that `is_visible` accepts.
    pub fn alerts(&self, is_visible: &dyn Fn(&TenantName) -> bool) -> Vec<Alert> {
        let mut alerts = Vec::new();
        for deployment in self
            .deployments
            .values()
            .filter(|one| is_visible(&one.tenant))
        {
            let Some(release) = deployment
                .production
                .and_then(|one| deployment.releases.get(&one))
            else {
                continue;
            };
            let found = [
                ("drift", release.drift_alert()),
                ("accuracy", release.accuracy_alert()),
            ];
            alerts.extend(found.into_iter().filter_map(|(kind, message)| {
                Some(Alert {
                    kind,
                    tenant: deployment.tenant.clone(),
                    subject: deployment.model.to_string(),
                    owner: release.by.clone(),
                    message: message?,
                })
            }));
        }
        for (key, schedule) in self.schedules().filter(|(key, _)| is_visible(&key.tenant)) {
            if let Some(pause) = schedule.paused.as_ref().filter(|pause| pause.by == LEADER) {
                let reason = pause.reason.as_deref().unwrap_or_default();
                alerts.push(Alert {
                    kind: "schedule",
                    message: format!("schedule {} has paused itself: {reason}", key.name),
                    subject: key.name.to_string(),
                    tenant: key.tenant,
                    owner: schedule.owner.clone(),
                });
            }
        }
        alerts
    }
}

/// A condition that needs attention. Derived from the state, so it clears when its cause does.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Alert {
    /// `down`, `degraded`, `drift`, `accuracy` or `schedule`.
    pub kind: &'static str,
    /// Tenant that owns the model or schedule.
    pub tenant: TenantName,
    pub subject: String,
    /// User who deployed the model or owns the schedule.
    pub owner: UserName,
    pub message: String,
}
