//! Simulates a change of a quota or budget, with the command that saving would propose, on a copy of the state.

use super::convert::quota::{change_from_http, quota_view};
use super::quotas::delegation::{authorize_quota, redact_preview};
use crate::costs::{budgets, convert::budget_from_http, revisions::revision};
use crate::runs::history::read_period;
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::Path;
use coordinator_admission::Rejection;
use coordinator_core::commands::{Command, RemoveBudget, SetBudget};
use coordinator_core::state::State;
use coordinator_driver::now_us;
use coordinator_scheduler::forecast::Effects;
use coordinator_simulation::history::{
    History, PeriodStats, ProposedChanges, compare, propose, replay_while,
};
use platform_proto::http::{
    AffectedRun, AffectedRuns, BudgetChange, BudgetPreview, ChangeEffect, QuotaPreview,
    QuotaRequest, ReplayedWaits, TenantWaits, WaitReplay,
};
use platform_spec::{DAY_US, Role};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

const MAX_LISTED_RUNS: usize = 50;
/// Periods to replay. The first that stays within both limits below is used, because someone waits for the response.
const REPLAY_DAYS: [u64; 2] = [7, 1];
const MAX_REPLAY_RUNS: usize = 10_000;
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3);

/// POST /v1/quotas/preview. Simulates setting or removing a quota.
pub async fn quota(
    Call { app, identity }: Call,
    Json(request): Json<QuotaRequest>,
) -> Result<Json<QuotaPreview>, ApiError> {
    identity.require(Role::TenantAdmin)?;
    let change = change_from_http(&request)?;
    app.driver
        .read(|state| authorize_quota(state, &identity, &change))?;

    let command = Command::SetQuota(change.clone());
    let copy = app.driver.read(State::live_copy);
    let current = quota_view(&copy, &change.tenant, change.dimension());
    let effect = run_blocking(move || simulate(copy, command).0).await?;
    let mut preview = QuotaPreview {
        current,
        effect,
        replay: None,
        replay_error: None,
    };
    if preview.effect.rejection.is_none() {
        let changes = ProposedChanges {
            quotas: vec![change],
            ..ProposedChanges::default()
        };
        let with_change = move |baseline: &State| propose(baseline.clone(), &changes);
        // A quota can be changed while the database is down, so the preview must work too.
        match Box::pin(replay_recent(&app, with_change)).await {
            Ok(replay) => preview.replay = Some(replay),
            Err(error) => preview.replay_error = Some(error.body.message),
        }
    }
    Ok(Json(redact_preview(&identity, preview)))
}

/// POST /v1/budgets/{budget}/preview. Simulates setting or removing a budget.
pub async fn budget(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Json(request): Json<BudgetChange>,
) -> Result<Json<BudgetPreview>, ApiError> {
    identity.require(Role::PlatformAdmin)?;
    let command = match request.budget {
        Some(budget) => Command::SetBudget(SetBudget {
            budget: Box::new(
                app.driver
                    .read(|state| budget_from_http(state, &name, budget))?,
            ),
        }),
        None => Command::RemoveBudget(RemoveBudget { name: name.clone() }),
    };
    run_blocking(move || {
        // A live copy would lack what ended runs have spent.
        let copy = app.driver.read(State::clone);
        let view = |state: &State| {
            state
                .budget(&name)
                .ok()
                .map(|account| budgets::view_with_deployments(state, account))
        };
        let current = view(&copy);
        let (effect, changed) = simulate(copy, command);
        Json(BudgetPreview {
            current,
            proposed: changed.as_ref().and_then(view),
            effect,
        })
    })
    .await
}

/// Returns the effect and, unless the command is rejected, the state directly after it.
pub(super) fn simulate(copy: State, command: Command) -> (ChangeEffect, Option<State>) {
    let mut effect = ChangeEffect {
        revision: revision(&copy, &command),
        ..ChangeEffect::default()
    };
    match Effects::of(copy, now_us(), command) {
        Ok(effects) => {
            effect.groups = group_by_outcome(&effects);
            effect.truncated = effects.is_truncated();
            (effect, Some(effects.changed))
        }
        Err(rejection) => {
            effect.rejection = Some(ApiError::from(rejection).body);
            (effect, None)
        }
    }
}

fn group_by_outcome(effects: &Effects) -> Vec<AffectedRuns> {
    let mut groups = BTreeMap::new();
    for (run, outcome, detail) in effects.runs() {
        let group = groups.entry(outcome).or_insert_with(|| AffectedRuns {
            outcome: outcome.as_str().to_owned(),
            count: 0,
            runs: Vec::new(),
        });
        group.count += 1;
        if group.runs.len() < MAX_LISTED_RUNS {
            group.runs.push(AffectedRun {
                run: run.id.to_string(),
                name: run.spec.name.clone(),
                tenant: run.tenant.to_string(),
                gpu_milli: run.spec.gpu_milli(),
                detail,
            });
        }
    }
    groups.into_values().collect()
}

/// Replays recent runs on today's settings, and on the state that `change` makes of them.
pub(super) async fn replay_recent(
    app: &App,
    change: impl Fn(&State) -> Result<State, Rejection> + Clone + Send + 'static,
) -> Result<WaitReplay, ApiError> {
    let until_us = now_us();
    for days in REPLAY_DAYS {
        let since_us = until_us.saturating_sub(days * DAY_US);
        let period = read_period(app, (since_us, until_us), None, MAX_REPLAY_RUNS).await?;
        if period.next.is_some() {
            continue;
        }
        let history = History {
            since_us,
            until_us,
            runs: period.runs,
            arrays: period.arrays,
        };
        let baseline = app.driver.read(|state| state.replay_baseline(since_us));
        let change = change.clone();
        if let Some(tenants) =
            run_blocking(move || compare_waits(&history, baseline, change)).await??
        {
            return Ok(WaitReplay { days, tenants });
        }
    }
    Err(ApiError::unavailable(
        "even the last day has too many runs for a preview",
    ))
}

/// Replays the history with and without the change. Returns `None` on timeout.
fn compare_waits(
    history: &History,
    baseline: State,
    change: impl Fn(&State) -> Result<State, Rejection>,
) -> Result<Option<Vec<TenantWaits>>, Rejection> {
    let changed = change(&baseline)?;
    let capacity_milli = baseline
        .pools()
        .keys()
        .map(|pool| baseline.capacity_milli(pool))
        .sum();
    let deadline = Instant::now() + REPLAY_TIMEOUT;
    let replay = |state: State| replay_while(history, state, &mut |_| Instant::now() < deadline);
    let (Some(current), Some(proposed)) = (replay(baseline), replay(changed)) else {
        return Ok(None);
    };
    let comparison = compare(history, &current, Some(&proposed), capacity_milli);
    let tenants = comparison.tenants.into_iter().filter_map(|one| {
        Some(TenantWaits {
            runs: one.replayed.runs as u64,
            current: waits(&one.replayed),
            proposed: waits(&one.proposed?),
            tenant: one.tenant,
        })
    });
    Ok(Some(tenants.collect()))
}

fn waits(stats: &PeriodStats) -> ReplayedWaits {
    ReplayedWaits {
        wait_mean_us: stats.wait_mean_us,
        wait_p95_us: stats.wait_p95_us,
        preemptions: stats.preemptions as u64,
        rejected: stats.refused as u64,
    }
}

pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let task = tokio::task::spawn_blocking(work);
    task.await
        .map_err(|_| ApiError::unavailable("failed to simulate the change"))
}
