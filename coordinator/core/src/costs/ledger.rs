//! Computes the ledger rows of a run.

use crate::runs::{Attempt, DeviceGrant, Rank, Run};
use platform_spec::{LedgerRow, NodeName, PoolName};

/// Returns the cost ledger rows of a run's active ranks, as if they freed their devices at `now_us`.
pub fn run_open_rows(run: &Run, now_us: u64) -> Vec<LedgerRow> {
    run.last_attempt().map_or_else(Vec::new, |attempt| {
        rows_where(run, attempt, |member| member.released_us.is_none(), now_us)
    })
}

/// Returns the cost of a run's last attempt within a time range, in millionths of the currency.
pub fn last_attempt_cost_micro(run: &Run, since_us: u64, until_us: u64) -> u64 {
    run.last_attempt()
        .map_or_else(Vec::new, |attempt| {
            rows_where(run, attempt, |_| true, until_us)
        })
        .iter()
        .filter_map(|row| row.clipped(since_us, until_us))
        .map(|row| row.cost_micro())
        .sum()
}

/// Returns all cost ledger rows of a run. Devices still in use are charged up to `now_us`.
pub fn run_ledger_rows(run: &Run, now_us: u64) -> Vec<LedgerRow> {
    run.attempts
        .iter()
        .flat_map(|attempt| rows_where(run, attempt, |_| true, now_us))
        .collect()
}

pub fn closed_ledger_rows(run: &Run) -> Vec<LedgerRow> {
    run.attempts
        .iter()
        .flat_map(|attempt| rows_where(run, attempt, |member| member.released_us.is_some(), 0))
        .collect()
}

fn rows_where(
    run: &Run,
    attempt: &Attempt,
    keep: impl Fn(&Rank) -> bool,
    now_us: u64,
) -> Vec<LedgerRow> {
    (0_u32..)
        .zip(&attempt.members)
        .filter(|(_, member)| keep(member))
        .flat_map(|(rank, member)| {
            ledger_rows(
                run,
                attempt,
                rank,
                member,
                member.released_us.unwrap_or(now_us),
            )
        })
        .collect()
}

/// Returns the cost ledger rows of a rank that freed its devices at `end_us`.
pub fn ledger_rows(
    run: &Run,
    attempt: &Attempt,
    rank: u32,
    member: &Rank,
    end_us: u64,
) -> Vec<LedgerRow> {
    if attempt.awaits_host {
        return Vec::new();
    }
    let pool = run.pool_of(attempt).cloned();
    let pool = pool.unwrap_or_else(PoolName::default_pool);
    let template = LedgerRow {
        attempt: attempt.number,
        member: rank,
        start_us: attempt.placed_us,
        end_us,
        ..row_template(run, pool, &member.node)
    };

    let rows_of = |grant| grant_rows(&template, grant, attempt.placed_us, end_us);
    let mut rows: Vec<LedgerRow> = member.devices.iter().flat_map(rows_of).collect();
    if rows.is_empty() {
        rows.push(template.clone());
    }

    let host_rows = member.host_grants.iter().flat_map(rows_of);
    rows.extend(
        host_rows
            .filter(|row| row.price_per_gpu_hour_micro > 0)
            .map(|row| LedgerRow {
                device: None,
                ..row
            }),
    );
    rows
}

/// Returns a row that says who pays, but has no attempt, device or period.
pub fn row_template(run: &Run, pool: PoolName, node: &NodeName) -> LedgerRow {
    LedgerRow {
        run: run.id,
        run_name: run.spec.name.clone(),
        attempt: 0,
        member: 0,
        tenant: run.tenant.clone(),
        user: run.user.clone(),
        pool,
        node: node.clone(),
        device: None,
        device_model: None,
        simulated: false,
        share_milli: 0,
        memory_mib: 0,
        tags: run.spec.tags.clone(),
        model: run.spec.model.clone(),
        start_us: 0,
        end_us: 0,
        price_per_gpu_hour_micro: 0,
    }
}

/// Returns a row for each price that a grant had.
pub fn grant_rows(
    template: &LedgerRow,
    grant: &DeviceGrant,
    granted_us: u64,
    end_us: u64,
) -> impl Iterator<Item = LedgerRow> {
    grant
        .price_intervals(granted_us, end_us)
        .map(move |stretch| LedgerRow {
            device: Some(grant.device.clone()),
            device_model: Some(grant.model.clone()),
            simulated: grant.simulated,
            share_milli: grant.share_milli,
            memory_mib: grant.memory_mib,
            start_us: stretch.start_us,
            end_us: stretch.end_us,
            price_per_gpu_hour_micro: stretch.price_per_gpu_hour_micro,
            ..template.clone()
        })
}
