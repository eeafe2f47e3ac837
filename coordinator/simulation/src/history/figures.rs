//! What a tenant's runs waited, held and cost: as it happened, and as it would have been.

use super::{History, ReplayResult};
use coordinator_core::dry_run::{Charge, PastRun};
use platform_spec::{AllocationPeriod, TenantName};
use serde::Serialize;
use std::collections::BTreeMap;

/// One tenant's period, or everybody's.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct PeriodStats {
    /// Runs that were submitted in the period.
    pub runs: usize,
    /// Of them, refused when they were submitted.
    pub refused: usize,
    /// Of them, never given devices: cancelled before, or waiting when the period ended.
    pub not_started: usize,
    /// What they waited on average, in microseconds. One that waits yet counts as far as it has.
    pub wait_mean_us: u64,
    /// What no more than one in twenty waited longer than.
    pub wait_p95_us: u64,
    /// Times that a run was stopped for another.
    pub preemptions: usize,
    /// Devices times microseconds held within the period, also by runs submitted before it.
    pub gpu_us: u64,
    /// That, as a share of all devices for the whole period.
    pub utilisation: f64,
    /// Millionths of the currency.
    pub cost_micro: u64,
}

/// One tenant's figures, side by side.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TenantComparison {
    /// Tenant; empty: all together.
    pub tenant: String,
    /// As it happened.
    pub happened: PeriodStats,
    /// Replayed with the quotas of today.
    pub replayed: PeriodStats,
    /// Replayed with those proposed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proposed: Option<PeriodStats>,
}

/// Everybody's.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Comparison {
    /// All together.
    pub total: TenantComparison,
    /// By name.
    pub tenants: Vec<TenantComparison>,
}

/// What one way of telling the period says of each run, by its place in the history.
struct Scenario<'a> {
    runs: Vec<Option<&'a PastRun>>,
    charges: BTreeMap<TenantName, Charge>,
}

/// Compares; `capacity_milli` are the devices that there were, in thousandths.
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
        // Of what was submitted before, the replay knows no wait.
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
