//! Splits costs into useful time and waste. It uses the cost report's ledger rows, so the totals match.

use super::report::{self, CostQuery};
use crate::server::{ApiError, App, Call};
use axum::Json;
use axum::extract::Query;
use coordinator_core::costs::Waste;
use coordinator_core::runs::Run;
use coordinator_services::archive::ArchiveFilter;
use coordinator_tracking::{CostReport, CostTotal};
use platform_proto::http::{GpuCost, ReportWithGaps, WasteReport, WasteRow};
use platform_spec::{LedgerRow, RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

const PAGE_RUNS: usize = 500;
/// Index of node overhead among the parts of a report.
const NODE_OVERHEAD: usize = 4;

/// The kind, start and end of each wasted period, by run and attempt.
type WastedPeriods = BTreeMap<(RunId, u32), Vec<(Waste, u64, u64)>>;

/// GET /v1/cost/waste. Splits costs into useful time and kinds of waste, for the same tenants as GET /v1/cost.
pub async fn waste(
    Call { app, identity }: Call,
    Query(query): Query<CostQuery>,
) -> Result<Json<ReportWithGaps<WasteReport>>, ApiError> {
    let identity = query.reader(&app, identity)?;
    let (since_us, until_us) = query.period(&app)?;
    let by = query.by.clone().unwrap_or_else(|| "team".to_owned());
    let tenants = identity.visible_tenants();
    let grouping = report::grouping(&app, &by, (since_us, until_us), tenants.as_ref()).await?;
    let (pending, currency) = report::read_state(&app);
    let wasted = wasted_periods(&app, (since_us, until_us), tenants.as_ref()).await?;

    let mut billed = CostReport::new(grouping, since_us, until_us);
    // One cost report per `Waste` variant, indexed by that variant, and one for node overhead.
    let mut parts: [CostReport; 5] = std::array::from_fn(|_| billed.clone());
    let mut add = |row: &LedgerRow| {
        if !query.selects(row) {
            return;
        }
        billed.add(row);
        if row.is_node_overhead() {
            parts[Waste::Idle as usize].add(row);
            parts[NODE_OVERHEAD].add(row);
        }
        let periods = wasted.get(&(row.run, row.attempt));
        for &(kind, start_us, end_us) in periods.into_iter().flatten() {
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

async fn wasted_periods(
    app: &App,
    (since_us, until_us): (u64, u64),
    tenants: Option<&BTreeSet<TenantName>>,
) -> Result<WastedPeriods, ApiError> {
    let mut scan = app.archive().scan(ArchiveFilter {
        tenants: tenants.cloned(),
        ended_since_us: Some(since_us),
        oldest_first: true,
        ..ArchiveFilter::default()
    });
    let mut wasted = WastedPeriods::new();
    loop {
        let records = scan.take(PAGE_RUNS).await?;
        let mut runs: Vec<Run> = records.into_iter().map(|record| record.run).collect();
        runs.retain(|run| run.submitted_us <= until_us);
        if runs.is_empty() {
            return Ok(wasted);
        }
        // Ask the database when interrupted attempts last saved. A run's own record misses checkpoints saved during
        // shutdown, and does not say whether a checkpoint was uploaded.
        let was_interrupted = |run: &&Run| run.attempts.iter().any(|one| run.was_interrupted(one));
        let names: Vec<String> = runs
            .iter()
            .filter(was_interrupted)
            .map(|run| run.id.to_string())
            .collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let saved = app.tracking.checkpoint_times(&names).await?;
        for run in &runs {
            for attempt in &run.attempts {
                let saved_us = match saved.get(&run.id.to_string()) {
                    Some(by_attempt) => by_attempt.get(&attempt.number).copied(),
                    None => attempt.checkpointed_us,
                };
                wasted.insert((run.id, attempt.number), run.waste(attempt, saved_us));
            }
        }
    }
}

fn amount(total: &CostTotal) -> GpuCost {
    let row = report::row(total);
    GpuCost {
        gpu_us: row.gpu_us,
        cost_micro: row.cost_micro,
    }
}

fn split(group: &CostTotal, parts: [GpuCost; 5]) -> WasteRow {
    let [wasted @ .., node_overhead] = parts;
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
        node_overhead: Some(node_overhead).filter(|part| part.gpu_us > 0),
    }
}
