//! Splits costs into useful time and waste. It uses the cost report's ledger rows, so the totals match.

use super::report::{self, CostQuery};
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::Query;
use coordinator_tracking::{CostReport, CostTotal};
use platform_proto::http::{GpuCost, ReportWithGaps, WasteReport, WasteRow};
use platform_spec::{LedgerRow, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// GET /v1/cost/waste. Splits costs into useful time and kinds of waste, for the same tenants as GET /v1/cost.
pub async fn waste(
    Call { app, identity }: Call,
    Query(query): Query<CostQuery>,
) -> Result<Json<ReportWithGaps<WasteReport>>, ApiError> {
    let (since_us, until_us) = query.period(&app)?;
    let by = query.by.unwrap_or_else(|| "team".to_owned());
    let tenants = identity.visible_tenants();
    let grouping = report::grouping(&app, &by, (since_us, until_us), tenants.as_ref()).await?;
    let (pending, currency) = report::read_state(&app);
    let saved = checkpoint_times(&app, since_us, tenants.as_ref()).await?;

    let mut billed = CostReport::new(grouping, since_us, until_us);
    // One cost report per `Waste` variant, indexed by that variant.
    let mut parts: [CostReport; 4] = std::array::from_fn(|_| billed.clone());
    let mut add = |row: &LedgerRow| {
        billed.add(row);
        let periods = app.driver.read(|state| {
            let run = state.runs().get(&row.run)?;
            let attempt = run.attempt(row.attempt)?;
            let saved_us = match saved.get(&row.run.to_string()) {
                Some(by_attempt) => by_attempt.get(&row.attempt).copied(),
                None => attempt.checkpointed_us,
            };
            Some(run.waste(attempt, saved_us))
        });
        for (kind, start_us, end_us) in periods.into_iter().flatten() {
            parts[kind as usize].add_within(row, start_us, end_us);
        }
    };
    let stored = app
        .tracking
        .ledger(
            (since_us, until_us),
            pending.through,
            tenants.as_ref(),
            &mut add,
        )
        .await?;
    pending.rows(stored, tenants.as_ref()).for_each(add);

    let by_key = parts.each_ref().map(|part| {
        BTreeMap::from_iter(
            part.rows()
                .iter()
                .map(|group| (group.key.clone(), amount(group))),
        )
    });
    let split_group = |group: &CostTotal| {
        split(
            group,
            by_key
                .each_ref()
                .map(|part| part.get(&group.key).copied().unwrap_or_default()),
        )
    };
    let report = WasteReport {
        by: by.trim_start_matches("calendar:").to_owned(),
        since_us,
        until_us,
        currency,
        simulated: billed.simulated(),
        rows: billed.rows().iter().map(split_group).collect(),
        total: split(&billed.total(), parts.map(|part| amount(&part.total()))),
    };
    app.with_gaps(since_us, report).await
}

/// Returns the time of each interrupted attempt's last checkpoint. The replicated state alone cannot tell: it misses
/// checkpoints saved during shutdown, and does not know whether a checkpoint was uploaded.
async fn checkpoint_times(
    app: &App,
    since_us: u64,
    tenants: Option<&BTreeSet<TenantName>>,
) -> Result<BTreeMap<String, BTreeMap<u32, u64>>, ApiError> {
    let runs: Vec<String> = app.driver.read(|state| {
        state
            .past_runs_after(RunId(0), since_us)
            .filter(|run| tenants.is_none_or(|tenants| tenants.contains(&run.tenant)))
            .filter(|run| {
                run.attempts
                    .iter()
                    .any(|attempt| run.was_interrupted(attempt))
            })
            .map(|run| run.id.to_string())
            .collect()
    });
    let runs: Vec<&str> = runs.iter().map(String::as_str).collect();
    Ok(app.tracking.checkpoint_times(&runs).await?)
}

fn amount(total: &CostTotal) -> GpuCost {
    let row = report::row(total);
    GpuCost {
        gpu_us: row.gpu_us,
        cost_micro: row.cost_micro,
    }
}

fn split(group: &CostTotal, wasted: [GpuCost; 4]) -> WasteRow {
    let billed = amount(group);
    let useful = wasted.iter().fold(billed, |rest, part| GpuCost {
        gpu_us: rest.gpu_us.saturating_sub(part.gpu_us),
        cost_micro: rest.cost_micro.saturating_sub(part.cost_micro),
    });
    let [starting, idle, stalled, lost] = wasted;
    WasteRow {
        key: group.key.clone(),
        billed,
        useful,
        starting,
        idle,
        stalled,
        lost,
    }
}
