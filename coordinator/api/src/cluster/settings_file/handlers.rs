//! Handlers that export, preview and apply the settings file.

use super::plan::{Target, plan};
use super::writer;
use crate::cluster::previews::{self, run_blocking};
use crate::cluster::quotas::limits;
use crate::costs::budgets;
use crate::deletion::retention;
use crate::server::{ApiError, App, Call, IdempotencyKey, Identity};
use axum::Json;
use axum::http::StatusCode;
use coordinator_core::commands::{ApplySettings, Command};
use coordinator_core::declared::{PolicySettings, Setting, SettingChange};
use coordinator_core::state::State;
use coordinator_driver::now_us;
use coordinator_services::archive::ArchiveFilter;
use platform_proto::http::{
    ApplySettingsRequest, MAX_SETTINGS_FILE_BYTES, PolicyTested, RefusedUnderPolicy,
    RetentionRequest, RetentionView, SettingsFile, SettingsReport, SettingsSimulation,
};
use platform_spec::{DAY_US, Policy, Role, check_loader};
use serde_json::json;
use std::sync::Arc;

const POLICY_TEST_PERIOD_US: u64 = 7 * DAY_US;
const MAX_POLICY_TEST_RUNS: usize = 10_000;

/// GET /v1/settings. Returns the settings as TOML.
pub async fn export(Call { app, identity }: Call) -> Result<Json<SettingsFile>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let settings = app.driver.read(State::settings);
    Ok(Json(SettingsFile {
        toml: writer::export(&settings),
    }))
}

/// PUT /v1/settings. Checks a settings file, and applies it in one log entry.
pub async fn apply(
    Call { app, identity }: Call,
    key: IdempotencyKey,
    Json(request): Json<ApplySettingsRequest>,
) -> Result<Json<SettingsReport>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let ApplySettingsRequest {
        toml,
        prune,
        dry_run,
        simulate,
        if_revision,
    } = request;
    if simulate && !dry_run {
        return Err(ApiError::invalid("`simulate` needs `dry_run`"));
    }

    let (changes, mut report) = prepare(&app, toml, prune).await?;
    if changes.is_empty() {
        return Ok(Json(report));
    }
    if if_revision.is_some_and(|seen| seen != report.revision) {
        let message = "someone else changed these settings after your preview";
        return Err(
            ApiError::new(StatusCode::CONFLICT, "conflict", message).hint("apply the file again")
        );
    }

    if dry_run {
        report.retention = Box::pin(preview_retention(&app, identity, &changes)).await?;
        if simulate {
            report.simulation = Some(Box::pin(simulate_changes(&app, changes, &mut report)).await?);
        }
    } else {
        app.propose(
            &identity,
            key.validate()?,
            Command::ApplySettings(ApplySettings { changes }),
        )
        .await?;
        report.applied = true;
    }
    Ok(Json(report))
}

async fn prepare(
    app: &App,
    toml: String,
    prune: bool,
) -> Result<(Vec<SettingChange>, SettingsReport), ApiError> {
    if toml.len() > MAX_SETTINGS_FILE_BYTES {
        return Err(
            ApiError::invalid(format!("a file of {} bytes is too large", toml.len()))
                .allowed(format!("up to {} MiB", MAX_SETTINGS_FILE_BYTES >> 20)),
        );
    }

    // Omitted keys come from the state, so it must include every acknowledged change.
    app.driver.linearize().await?;
    let app = app.clone();
    run_blocking(move || {
        let state = app.driver.read(State::clone);
        let target = Target {
            state: &state,
            now_us: now_us().max(state.time_us()),
            is_cluster: app.member.is_some(),
        };
        let plan = plan(&target, &toml, prune)?;
        let report = SettingsReport {
            applied: false,
            revision: blake3::hash(json!(plan.changes).to_string().as_bytes()).to_string(),
            changes: plan.changes.iter().map(writer::describe).collect(),
            omitted: plan.omitted.iter().map(writer::describe).collect(),
            warnings: plan.warnings,
            retention: None,
            simulation: None,
        };
        Ok((plan.changes, report))
    })
    .await?
}

/// Returns the old and the new policy, if it changes.
fn policy_change(changes: &[SettingChange]) -> Option<(&PolicySettings, &PolicySettings)> {
    changes
        .iter()
        .find_map(|change| match (&change.before, &change.after) {
            (Some(Setting::Policy(before)), Some(Setting::Policy(after))) => {
                Some((&**before, &**after))
            }
            _ => None,
        })
}

async fn preview_retention(
    app: &App,
    identity: Identity,
    changes: &[SettingChange],
) -> Result<Option<RetentionView>, ApiError> {
    let Some((before, after)) = policy_change(changes) else {
        return Ok(None);
    };
    let mut periods = before
        .retention
        .rules()
        .into_iter()
        .zip(after.retention.rules());
    if !periods.any(|((_, old), (_, new))| new.unwrap_or(u64::MAX) < old.unwrap_or(u64::MAX)) {
        return Ok(None);
    }

    let call = Call {
        app: app.clone(),
        identity,
    };
    let request = RetentionRequest {
        rules: after.retention,
        dry_run: true,
    };
    let Json(view) = retention::set(call, IdempotencyKey::default(), Json(request)).await?;
    Ok(Some(view))
}

/// Settings can be changed while the database is down, so a part that needs it fails with only a warning.
async fn simulate_changes(
    app: &App,
    changes: Vec<SettingChange>,
    report: &mut SettingsReport,
) -> Result<SettingsSimulation, ApiError> {
    let mut policy = None;
    if let Some((_, after)) = policy_change(&changes) {
        match test_policy(app, &after.policy).await {
            Ok(tested) => policy = Some(tested),
            Err(error) => report
                .warnings
                .push(format!("the policy was not tested: {}", error.body.message)),
        }
    }

    // A live copy would lack what ended runs have spent of each budget.
    let copy = app.driver.read(State::clone);
    let command = Command::ApplySettings(ApplySettings {
        changes: changes.clone(),
    });
    let (mut effect, changed) = run_blocking(move || previews::simulate(copy, command)).await?;
    effect.revision.clone_from(&report.revision);
    if let Some(body) = effect.rejection.take() {
        return Err(ApiError {
            status: StatusCode::CONFLICT,
            body,
        });
    }

    let mut replay = None;
    if let Some(changed) = changed.map(Arc::new) {
        let blocked = changes
            .iter()
            .filter_map(|change| blocking_warning(&changed, change));
        report.warnings.extend(blocked);

        let with_changes = move |baseline: &State| Ok(changed.replay_baseline(baseline.time_us()));
        match previews::replay_recent(app, with_changes).await {
            Ok(waits) => replay = Some(waits),
            Err(error) => report.warnings.push(format!(
                "past runs were not replayed: {}",
                error.body.message
            )),
        }
    }
    Ok(SettingsSimulation {
        effect,
        replay,
        policy,
    })
}

/// Warns of a usage limit or budget that keeps runs from starting. `state` includes the change.
fn blocking_warning(state: &State, change: &SettingChange) -> Option<String> {
    let problem = match change.after.as_ref()? {
        Setting::Quota(quota) => {
            let view = limits::view_with(state, &quota.id.tenant, &quota.id.pool, quota.limits);
            let runs = view.oversized_runs.join(", ");
            (!runs.is_empty()).then(|| format!("too large to start or restart: {runs}"))
        }
        Setting::Budget(budget) => {
            let view = budgets::view_with_deployments(state, state.budget(&budget.name).ok()?);
            (view.state == "stopped").then(|| "already spent, so it stops its runs".to_owned())
        }
        _ => None,
    }?;
    Some(format!("{}: {problem}", change.id))
}

/// Unlike `POST /v1/policy/test`, this accepts a policy that names tenants which do not exist yet.
async fn test_policy(app: &App, policy: &Policy) -> Result<PolicyTested, ApiError> {
    let since_us = now_us().saturating_sub(POLICY_TEST_PERIOD_US);
    let scan = app.archive().scan(ArchiveFilter {
        ended_since_us: Some(since_us),
        ..ArchiveFilter::default()
    });
    let mut scan =
        scan.matching(|_, run| run.submitted_us >= since_us && run.spec.serving.is_none());
    let recent = scan.take(MAX_POLICY_TEST_RUNS).await?;

    let (checked, rejected) = app.driver.read(|state| {
        state.dry_run_policy(policy, recent.iter().map(|record| &record.run), |spec| {
            Ok(check_loader(&spec.environment)?)
        })
    });
    let refused = rejected.into_iter().map(|submission| RefusedUnderPolicy {
        what: submission.subject,
        user: submission.user.to_string(),
        tenant: submission.tenant.to_string(),
        message: submission.rejection.message,
    });
    Ok(PolicyTested {
        judged: checked as u64,
        refused: refused.collect(),
    })
}
