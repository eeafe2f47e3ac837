//! Compares actual and simulated wait time, GPU usage and cost per tenant.

use super::{History, ReplayResult};
use coordinator_core::dry_run::{Charge, PastRun};
use platform_spec::{AllocationPeriod, TenantName};
use serde::Serialize;
use std::collections::BTreeMap;

/// Statistics for one tenant or for all tenants over the period.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct PeriodStats {
    pub runs: usize,
    /// Submitted runs that were rejected.
    pub refused: usize,
    /// Submitted runs that never started: cancelled, or still queued at the end of the period.
    pub not_started: usize,
    /// Mean wait in microseconds. Runs that are still queued count with their wait so far.
    pub wait_mean_us: u64,
    /// 95th percentile wait in microseconds.
    pub wait_p95_us: u64,
    pub preemptions: usize,
    /// GPU-microseconds allocated within the period, including to runs submitted earlier.
    pub gpu_us: u64,
    /// `gpu_us` as a fraction of the cluster's capacity over the period.
    pub utilisation: f64,
    pub cost_micro: u64,
}

/// One tenant's statistics: actual, replayed with the current quotas, and replayed with the proposed quotas.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TenantComparison {
    /// Tenant name; empty for the total.
    pub tenant: String,
    /// Statistics of the actual history.
    pub happened: PeriodStats,
    /// Statistics of the replay with the current quotas.
    pub replayed: PeriodStats,
    /// Statistics of the replay with the proposed quotas.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposed: Option<PeriodStats>,
}

/// Actual and replayed statistics, per tenant and in total.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    pub total: TenantComparison,
    pub tenants: Vec<TenantComparison>,
}

/// Actual or simulated results. `runs` has the same order as `History::runs`.
struct Scenario<'a> {
    runs: Vec<Option<&'a PastRun>>,
    charges: BTreeMap<TenantName, Charge>,
}

/// Compares a history with its replays. `capacity_milli` is the cluster size in thousandths of a GPU.
pub fn compare(
    history: &History,
    replayed: &ReplayResult,
    proposed: Option<&ReplayResult>,
    capacity_milli: u64,
) -> Comparison {
    let mut actual = Scenario {
        runs: history.runs.iter().map(Some).collect(),
        charges: BTreeMap::new(),
    };
    for run in &history.runs {
        let charge = actual.charges.entry(run.tenant.clone()).or_default();
        charge.gpu_milli_us += run.charge.gpu_milli_us;
        charge.cost_micro += run.charge.cost_micro;
    }
    let charges_of =
        |replayed: &'_ ReplayResult| -> BTreeMap<TenantName, Charge> { replayed.charges.clone() };
    let replayed = Scenario {
        charges: charges_of(replayed),
        runs: replayed.runs.iter().map(Option::as_ref).collect(),
    };
    let proposed = proposed.map(|proposed| Scenario {
        charges: charges_of(proposed),
        runs: proposed.runs.iter().map(Option::as_ref).collect(),
    });
    let compare_tenant = |tenant: Option<&TenantName>| TenantComparison {
        tenant: tenant.map(ToString::to_string).unwrap_or_default(),
        happened: figures(history, &actual, tenant, capacity_milli),
        replayed: figures(history, &replayed, tenant, capacity_milli),
        proposed: proposed
            .as_ref()
            .map(|proposed| figures(history, proposed, tenant, capacity_milli)),
    };
    let tenants: BTreeMap<&TenantName, ()> =
        history.runs.iter().map(|run| (&run.tenant, ())).collect();
    Comparison {
        total: compare_tenant(None),
        tenants: tenants
            .into_keys()
            .map(|tenant| compare_tenant(Some(tenant)))
            .collect(),
    }
}

fn figures(
    history: &History,
    scenario: &Scenario<'_>,
    tenant: Option<&TenantName>,
    capacity_milli: u64,
) -> PeriodStats {
    let mut figures = PeriodStats::default();
    let mut waits: Vec<u64> = Vec::new();
    for (run, result) in history.runs.iter().zip(&scenario.runs) {
        if tenant.is_some_and(|tenant| run.tenant != *tenant) {
            continue;
        }
        figures.preemptions += result.map_or(0, |run| {
            let within = |attempt: &&AllocationPeriod| {
                attempt.preempted
                    && attempt
                        .ended_us
                        .is_none_or(|at_us| at_us >= history.since_us)
            };
            run.attempts.iter().filter(within).count()
        });
        // Skip runs submitted before the replayed period, because the replay has no wait time for them.
        if run.submitted_us < history.since_us {
            continue;
        }
        figures.runs += 1;
        match result {
            None => figures.refused += 1,
            Some(run) => {
                figures.not_started += usize::from(run.attempts.is_empty());
                waits.push(run.waited_us(history.until_us));
            }
        }
    }
    waits.sort_unstable();
    if let Some(last) = waits.len().checked_sub(1) {
        let sum: u128 = waits.iter().map(|wait_us| u128::from(*wait_us)).sum();
        figures.wait_mean_us = u64::try_from(sum / waits.len() as u128).unwrap_or(u64::MAX);
        figures.wait_p95_us = waits[(last * 95).div_ceil(100)];
    }
    let mut charge = Charge::default();
    for (owner, owner_charge) in &scenario.charges {
        if tenant.is_none_or(|tenant| owner == tenant) {
            charge.gpu_milli_us += owner_charge.gpu_milli_us;
            charge.cost_micro += owner_charge.cost_micro;
        }
    }
    figures.gpu_us = u64::try_from(charge.gpu_milli_us / 1000).unwrap_or(u64::MAX);
    figures.cost_micro = u64::try_from(charge.cost_micro).unwrap_or(u64::MAX);
    let capacity_milli_us =
        u128::from(capacity_milli) * u128::from(history.until_us.saturating_sub(history.since_us));
    figures.utilisation = if capacity_milli_us == 0 {
        0.0
    } else {
        charge.gpu_milli_us as f64 / capacity_milli_us as f64
    };
    figures
}
