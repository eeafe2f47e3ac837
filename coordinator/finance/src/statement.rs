//! Aggregates a month's ledger rows by day and by run or model version, and computes idle device time.

use crate::month::{Month, PricePeriod};
use coordinator_core::costs::{ChargebackRules, NodeDevices};
use platform_spec::{
    LedgerRow, NodeName, PoolName, RunId, TenantName, UserName, WHOLE_DEVICE_MILLI, cost_micro,
    discounted_micro, gpu_milli_us,
};
use std::collections::BTreeMap;

/// Run name and model version of each run that a deployment created.
pub type ServingRuns = BTreeMap<RunId, (String, u64)>;

/// The workload that a charge is attributed to.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    Run {
        id: RunId,
        name: String,
        user: UserName,
    },
    /// All replicas of a model version, and the run that validated that version.
    ModelVersion(u64),
    /// The GPU time of a pool's provisioned nodes that no run held.
    NodeOverhead,
}

/// Grouping key for ledger rows.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UsageKey {
    pub day: (u64, u64),
    pub resource: Resource,
    pub model: Option<String>,
    pub tenant: TenantName,
    pub cost_centre: Option<String>,
    pub pool: PoolName,
    pub tags: BTreeMap<String, String>,
    pub device_model: String,
    pub simulated: bool,
    pub list_price_micro: u64,
    pub discount_percent: u32,
}

/// A sum of ledger rows.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct UsageTotals {
    pub gpu_milli_us: u128,
    /// The priced quantity: thousandths of a GPU, core or GiB, times microseconds.
    pub quantity_milli_us: u128,
    /// Ledger charge after the discount.
    pub charged_micro: u64,
    pub discount_micro: u64,
}

/// Grouping key for idle device time.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct IdleKey<'a> {
    pub day: (u64, u64),
    pub device_model: &'a str,
    pub list_price_micro: u64,
}

/// The charges of one month.
#[derive(Debug, Clone)]
pub struct Statement {
    pub month: Month,
    /// ISO 4217 currency code.
    pub currency: String,
    /// Whether the statement receives every tenant's rows, which is required to compute the shared cost.
    pub has_all_tenants: bool,
    served: ServingRuns,
    pub(crate) usage: BTreeMap<UsageKey, UsageTotals>,
    /// Allocated GPU time in each price period, by node and device model.
    held: BTreeMap<(NodeName, String), Vec<u128>>,
}

impl Statement {
    pub fn new(month: Month, currency: String, served: ServingRuns, has_all_tenants: bool) -> Self {
        Self {
            month,
            currency,
            has_all_tenants,
            served,
            usage: BTreeMap::new(),
            held: BTreeMap::new(),
        }
    }

    /// Adds the part of a ledger row that lies within the month.
    pub fn add(&mut self, row: &LedgerRow) {
        let Some(device_model) = &row.device_model else {
            return;
        };
        // Match runs by name as well as ID: the database may hold runs with the same IDs from an earlier data folder.
        let resource = match self.served.get(&row.run) {
            _ if row.is_node_overhead() => Resource::NodeOverhead,
            Some((name, version)) if *name == row.run_name => Resource::ModelVersion(*version),
            _ => Resource::Run {
                id: row.run,
                name: row.run_name.clone(),
                user: row.user.clone(),
            },
        };
        let cost_centre = cost_centre(&self.month.rules, row);
        let periods = &self.month.periods;
        // Only nodes with recorded capacity can be idle. That leaves out provisioned nodes, which are many.
        let mut held = self.month.devices.contains_key(&row.node).then(|| {
            let held = self.held.entry((row.node.clone(), device_model.clone()));
            held.or_insert_with(|| vec![0; periods.len()])
        });
        for (index, period) in periods.iter().enumerate() {
            let (start_us, end_us) = (
                row.start_us.max(period.start_us),
                row.end_us.min(period.end_us),
            );
            if start_us >= end_us {
                continue;
            }
            let (list_price_micro, discount_percent) = list_price(period, device_model, row);
            let key = UsageKey {
                day: period.day,
                resource: resource.clone(),
                model: row.model.clone(),
                tenant: row.tenant.clone(),
                cost_centre: cost_centre.map(str::to_owned),
                pool: row.pool.clone(),
                tags: row.tags.clone(),
                device_model: device_model.clone(),
                simulated: row.simulated,
                list_price_micro,
                discount_percent,
            };
            let time = gpu_milli_us(row.share_milli, start_us, end_us);
            let charged_micro = row.cost_within_micro(start_us, end_us);
            let amount = self.usage.entry(key).or_default();
            if let Some(held) = &mut held {
                held[index] += time;
            }
            amount.gpu_milli_us += gpu_milli_us(row.gpu_milli(), start_us, end_us);
            amount.quantity_milli_us += time;
            amount.charged_micro = amount.charged_micro.saturating_add(charged_micro);
            if discount_percent > 0 {
                let discount_micro =
                    cost_micro(time, list_price_micro).saturating_sub(charged_micro);
                amount.discount_micro = amount.discount_micro.saturating_add(discount_micro);
            }
        }
    }

    /// Returns the unallocated GPU time of available nodes, in milli-GPU-microseconds.
    pub(crate) fn idle(&self) -> BTreeMap<IdleKey<'_>, u128> {
        let mut idle = BTreeMap::new();
        if !self.has_all_tenants {
            return idle;
        }
        for (index, period) in self.month.periods.iter().enumerate() {
            let Some(prices) = &period.prices else {
                continue;
            };
            for (node, history) in &self.month.devices {
                for (device_model, capacity) in capacity(history, period) {
                    let held = self.held.get(&(node.clone(), device_model.to_owned()));
                    // Clamp at zero: usage can exceed capacity when a run continues on a lost node.
                    let unused = capacity.saturating_sub(held.map_or(0, |held| held[index]));
                    if unused > 0 {
                        let key = IdleKey {
                            day: period.day,
                            device_model,
                            list_price_micro: prices.price_micro(device_model),
                        };
                        *idle.entry(key).or_default() += unused;
                    }
                }
            }
        }
        idle
    }
}

/// Returns a row's cost centre from the first match in the rules: its tags, its tenant, then the tenant's ancestors.
fn cost_centre<'a>(rules: &'a ChargebackRules, row: &LedgerRow) -> Option<&'a str> {
    let tags = row
        .tags
        .iter()
        .map(|(key, value)| format!("tag:{key}={value}"));
    let tenants = std::iter::successors(Some(row.tenant.as_str()), |tenant| {
        rules.parents.get(*tenant).map(String::as_str)
    });
    let mut selectors = tags.chain(tenants.map(|tenant| format!("tenant:{tenant}")));
    let centre = selectors.find_map(|selector| rules.policy.cost_centres.get(&selector));
    centre.map(String::as_str)
}

/// Derives a row's list price and discount percentage from the charged price, which is all that the ledger stores. If
/// no discount of that period yields the charged price, assumes that there was no discount.
fn list_price(period: &PricePeriod, device_model: &str, row: &LedgerRow) -> (u64, u32) {
    let charged = row.price_per_gpu_hour_micro;
    let discounted = period.prices.as_ref().and_then(|prices| {
        let list = prices.price_micro(device_model);
        let mut percents = prices.discounts.values().copied();
        let percent = percents
            .find(|percent| list > charged && discounted_micro(list, *percent) == charged)?;
        Some((list, percent))
    });
    discounted.unwrap_or((charged, 0))
}

/// Returns a node's capacity during a price period by device model, in milli-GPU-microseconds.
fn capacity<'a>(history: &'a [NodeDevices], period: &PricePeriod) -> BTreeMap<&'a str, u128> {
    let mut capacity = BTreeMap::new();
    let started = history.partition_point(|devices| devices.from_us <= period.start_us);
    let mut end_us = period.end_us;
    let within = history.partition_point(|devices| devices.from_us < period.end_us);
    for devices in history[started.saturating_sub(1)..within].iter().rev() {
        let each = gpu_milli_us(
            WHOLE_DEVICE_MILLI,
            devices.from_us.max(period.start_us),
            end_us,
        );
        for (model, count) in &devices.by_model {
            *capacity.entry(model.as_str()).or_default() += each * u128::from(*count);
        }
        end_us = devices.from_us;
    }
    capacity
}
