//! Handlers that manage schedules, and list the alerts about schedules and served models.

use super::convert::run;
use super::convert::spec::wire_spec;
use crate::datasets::resolution;
use crate::server::{ApiError, Call, IdempotencyKey, Identity, Ownership};
use axum::Json;
use axum::extract::{Path, Query};
use coordinator_core::commands::{ChangeSchedule, Command, ScheduleChange, SetSchedule};
use coordinator_core::schedules::{Alert, Schedule, ScheduleEntry, ScheduleKey};
use coordinator_core::state::State;
use coordinator_scheduler::explain::outage_cause;
use coordinator_services::cron::CronSchedule;
use platform_proto::http::{
    AlertList, AlertView, ScheduleChangeRequest, ScheduleEntryView, ScheduleList, ScheduleRequest,
    ScheduleView,
};
use platform_spec::services::Health;
use platform_spec::{LEADER, Role, ScheduleName, TenantName};
use schemars::JsonSchema;
use serde::Deserialize;

/// Actions accepted by [`change`].
pub const ACTIONS: [&str; 4] = ["pause", "resume", "start", "take-over"];
/// Number of upcoming trigger times shown for a schedule.
const NEXT_TIMES: usize = 3;

/// Selects the schedule's tenant.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantQuery {
    /// Tenant of the schedule. Defaults to the caller's tenant.
    tenant: Option<String>,
}

/// Builds a schedule's key. A schedule that the caller may not see is reported as not found.
fn schedule_key(
    identity: &Identity,
    name: &str,
    query: &TenantQuery,
) -> Result<ScheduleKey, ApiError> {
    let tenant = query.tenant.as_deref().map(TenantName::new).transpose()?;
    let key = ScheduleKey {
        tenant: tenant.unwrap_or_else(|| identity.tenant.clone()),
        name: ScheduleName::new(name)?,
    };
    match identity.may_see(&key.tenant) {
        true => Ok(key),
        false => Err(key.not_found().into()),
    }
}

fn require_owner(
    state: &State,
    identity: &Identity,
    key: &ScheduleKey,
    schedule: &Schedule,
) -> Result<(), ApiError> {
    identity.require(Role::Member)?;
    let owned = Ownership {
        name: format!("schedule {}", key.name),
        user: &schedule.owner,
        users_tenant: &schedule.owners_tenant,
        tenant: &key.tenant,
    };
    identity.require_owner(state, &owned)
}

fn view(
    state: &State,
    identity: &Identity,
    key: &ScheduleKey,
    schedule: &Schedule,
) -> ScheduleView {
    let calendar = CronSchedule::parse(&schedule.triggers).ok();
    let local = |at_us: u64| {
        calendar
            .as_ref()
            .map(|one| one.local(at_us))
            .unwrap_or_default()
    };
    let active = calendar.iter().filter(|_| schedule.paused.is_none());
    let next_times = active
        .flat_map(|one| one.after(coordinator_driver::now_us()))
        .take(NEXT_TIMES);
    let entry = |entry: &ScheduleEntry| ScheduleEntryView {
        due_us: entry.due.at_us,
        due: local(entry.due.at_us),
        cause: entry.due.cause.clone(),
        run: entry.run.as_ref().ok().map(ToString::to_string),
        outcome: match &entry.run {
            Ok(run) if state.is_deleted(*run) => "deleted".to_owned(),
            Ok(run) => state.runs().get(run).map_or("", run::run_state).to_owned(),
            Err(skip_reason) => skip_reason.clone(),
        },
    };
    let mut spec = wire_spec(identity, &schedule.spec);
    if !identity.role.includes(Role::Member) {
        spec.environment.clear();
    }
    ScheduleView {
        name: key.name.to_string(),
        tenant: key.tenant.to_string(),
        owner: schedule.owner.to_string(),
        owner_tenant: (schedule.owners_tenant != key.tenant)
            .then(|| schedule.owners_tenant.to_string()),
        spec,
        triggers: schedule.triggers.clone(),
        paused: schedule.paused.as_ref().map(|pause| {
            let by = if pause.by == LEADER {
                "itself"
            } else {
                &pause.by
            };
            let reason = pause.reason.as_ref().map(|reason| format!(": {reason}"));
            format!("by {by}{}", reason.unwrap_or_default())
        }),
        next_times: next_times.map(local).collect(),
        current: schedule.current.map(|run| run.to_string()),
        waiting: schedule.due.len(),
        failures: schedule.failures,
        last_check: schedule.check.run.map(|run| run.to_string()),
        history: schedule.history.iter().rev().map(entry).collect(),
    }
}

impl Call {
    fn schedule(&self, key: &ScheduleKey) -> Result<Json<ScheduleView>, ApiError> {
        self.app
            .driver
            .read(|state| Ok(Json(view(state, &self.identity, key, state.schedule(key)?))))
    }

    async fn change_schedule(
        &self,
        key: &ScheduleKey,
        change: ScheduleChange,
        idempotency_key: IdempotencyKey,
    ) -> Result<(), ApiError> {
        let Self { app, identity } = self;
        app.driver
            .read(|state| require_owner(state, identity, key, state.schedule(key)?))?;
        let command = Command::ChangeSchedule(ChangeSchedule {
            key: key.clone(),
            change,
        });
        app.propose(identity, idempotency_key.validate()?, command)
            .await?;
        Ok(())
    }
}

/// GET /v1/schedules. Lists the schedules that the caller may see.
pub async fn list(Call { app, identity }: Call) -> Json<ScheduleList> {
    Json(app.driver.read(|state| {
        let visible = state
            .schedules()
            .filter(|(key, _)| identity.may_see(&key.tenant));
        ScheduleList {
            schedules: visible
                .map(|(key, one)| view(state, &identity, &key, one))
                .collect(),
        }
    }))
}

/// GET /v1/schedules/{schedule}. Shows a schedule.
pub async fn show(
    call: Call,
    Path(name): Path<String>,
    Query(query): Query<TenantQuery>,
) -> Result<Json<ScheduleView>, ApiError> {
    call.schedule(&schedule_key(&call.identity, &name, &query)?)
}

/// PUT /v1/schedules/{schedule}. Creates a schedule, or replaces its run spec and triggers.
pub async fn set(
    call: Call,
    Path(name): Path<String>,
    idempotency_key: IdempotencyKey,
    Json(request): Json<ScheduleRequest>,
) -> Result<Json<ScheduleView>, ApiError> {
    let Call { app, identity } = &call;
    let mut spec = app.authorize_spec(identity, request.spec)?;
    let key = ScheduleKey {
        tenant: spec
            .tenant
            .clone()
            .unwrap_or_else(|| identity.tenant.clone()),
        name: ScheduleName::new(&name)?,
    };
    app.driver.read(|state| match state.schedule(&key) {
        Ok(existing) => require_owner(state, identity, &key, existing),
        Err(_) => Ok(()),
    })?;
    let calendar = CronSchedule::parse(&request.triggers)?;
    if let Some(cron) = &request.triggers.cron
        && calendar
            .after(coordinator_driver::now_us())
            .next()
            .is_none()
    {
        return Err(ApiError::invalid(format!(
            "cron expression {:?} never fires",
            cron.expression
        )));
    }
    // Each start resolves the sources again. Resolve a copy now, so that a mistake shows at once.
    spec.launch
        .data
        .values_mut()
        .for_each(|input| input.version = None);
    resolution::resolve_inputs(app, identity, &key.tenant, &mut spec.launch.data.clone()).await?;
    let command = SetSchedule {
        key: key.clone(),
        spec: Box::new(spec),
        triggers: Box::new(request.triggers),
        user: identity.user.clone(),
        users_tenant: identity.tenant.clone(),
        role: identity.role,
    };
    if request.dry_run {
        return app.driver.read(|state| {
            let schedule = command.admit(state, coordinator_driver::now_us())?;
            Ok(Json(view(state, identity, &key, &schedule)))
        });
    }
    app.require_package(identity, &command.spec).await?;
    app.propose(
        identity,
        idempotency_key.validate()?,
        Command::SetSchedule(command),
    )
    .await?;
    call.schedule(&key)
}

/// POST /v1/schedules/{schedule}/{action}. Pauses, resumes, starts or takes ownership of a schedule.
pub async fn change(
    call: Call,
    Path((name, action)): Path<(String, String)>,
    Query(query): Query<TenantQuery>,
    idempotency_key: IdempotencyKey,
    Json(request): Json<ScheduleChangeRequest>,
) -> Result<Json<ScheduleView>, ApiError> {
    let identity = &call.identity;
    let key = schedule_key(identity, &name, &query)?;
    let change = match action.as_str() {
        "pause" => ScheduleChange::Pause {
            reason: request.reason,
        },
        "resume" => ScheduleChange::Resume,
        "start" => ScheduleChange::Start,
        "take-over" => {
            // Outside the schedule's tenant, require a platform administrator: nobody else can submit its runs.
            identity.require(match identity.tenant == key.tenant {
                true => Role::TenantAdmin,
                false => Role::PlatformAdmin,
            })?;
            let (user, users_tenant) = (identity.user.clone(), identity.tenant.clone());
            ScheduleChange::TakeOver { user, users_tenant }
        }
        other => {
            return Err(
                ApiError::not_found(format!("unknown schedule action {other:?}"))
                    .allowed(ACTIONS.join(", ")),
            );
        }
    };
    call.change_schedule(&key, change, idempotency_key).await?;
    call.schedule(&key)
}

/// DELETE /v1/schedules/{schedule}. Removes a schedule.
pub async fn remove(
    call: Call,
    Path(name): Path<String>,
    Query(query): Query<TenantQuery>,
    idempotency_key: IdempotencyKey,
) -> Result<Json<ScheduleView>, ApiError> {
    let key = schedule_key(&call.identity, &name, &query)?;
    let removed = call.schedule(&key)?;
    call.change_schedule(&key, ScheduleChange::Remove, idempotency_key)
        .await?;
    Ok(removed)
}

/// Returns an alert for each of the caller's deployments that lacks production replicas. Those that are down come first.
fn outage_alerts(state: &State, identity: &Identity) -> Vec<Alert> {
    let mut alerts: Vec<Alert> = state
        .deployments()
        .values()
        .filter(|deployment| identity.may_see(&deployment.tenant))
        .filter_map(|deployment| {
            let cause = outage_cause(state, deployment)?;
            let availability = state.availability(deployment)?;
            let kind = availability.health().as_str();
            Some(Alert {
                kind,
                tenant: deployment.tenant.clone(),
                subject: deployment.model.to_string(),
                owner: deployment.production_release()?.by.clone(),
                message: format!(
                    "{} is {kind} ({}/{} ready): {cause}",
                    deployment.model, availability.ready, availability.desired
                ),
            })
        })
        .collect();
    alerts.sort_by_key(|alert| alert.kind != Health::Down.as_str());
    alerts
}

/// GET /v1/alerts. Lists outages, drift and accuracy drops in production, and schedules that paused themselves.
pub async fn alerts(Call { app, identity }: Call) -> Json<AlertList> {
    let alerts = app.driver.read(|state| {
        let mut alerts = outage_alerts(state, &identity);
        alerts.extend(state.alerts(&|tenant| identity.may_see(tenant)));
        alerts
    });
    let alerts = alerts.into_iter().map(|alert| AlertView {
        hint: match (alert.kind, alert.tenant == identity.tenant) {
            ("schedule", true) => format!("platform schedule show {}", alert.subject),
            ("schedule", false) => format!(
                "platform schedule show {} --tenant {}",
                alert.subject, alert.tenant
            ),
            ("down" | "degraded", _) => format!("platform deployments show {}", alert.subject),
            ("drift", _) => format!("platform deployments drift {}", alert.subject),
            _ => format!("platform models lineage {}", alert.subject),
        },
        kind: alert.kind.to_owned(),
        tenant: alert.tenant.to_string(),
        subject: alert.subject,
        owner: alert.owner.to_string(),
        message: alert.message,
    });
    Json(AlertList {
        alerts: alerts.collect(),
    })
}
