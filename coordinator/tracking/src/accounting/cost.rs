//! Aggregates GPU time and cost as exact, grouped sums of ledger rows within a time window.
//!
//! This module does no I/O. It sums both stored rows and rows that exist only in the replicated state (open allocations
//! and unexported records) into one report.

use platform_spec::{LedgerRow, Zone, gpu_milli_us};
use std::collections::{BTreeMap, BTreeSet};

/// The dimension that a cost report groups by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CostBy {
    /// The tenant that is charged.
    Tenant,
    User,
    Model,
    Run,
    /// Calendar month in a time zone. Rows that span months are split.
    Month(Zone),
    /// Calendar day in a time zone. Rows that span days are split.
    Day(Zone),
    Tag(String),
}

impl CostBy {
    /// Parses `tenant`, `user`, `model` or `run`. Any other value is the key of a cost tag.
    pub fn new(by: &str) -> Self {
        match by {
            "tenant" => Self::Tenant,
            "user" => Self::User,
            "model" => Self::Model,
            "run" => Self::Run,
            tag => Self::Tag(tag.to_owned()),
        }
    }

    /// Like [`Self::new`], but also parses `[calendar:]month`, `[calendar:]day` and `tag:KEY`.
    pub fn in_zone(by: &str, zone: Zone) -> Self {
        match (by, by.strip_prefix("tag:")) {
            (_, Some(key)) => Self::Tag(key.to_owned()),
            ("month" | "calendar:month", _) => Self::Month(zone),
            ("day" | "calendar:day", _) => Self::Day(zone),
            _ => Self::new(by),
        }
    }

    /// Returns the row's group key at `at_us`, and the time at which that key changes.
    fn group(&self, row: &LedgerRow, at_us: u64) -> (String, u64) {
        let key = match self {
            Self::Month(zone) => {
                let date = zone.date(at_us);
                return (date.month_text(), zone.month(date).1);
            }
            Self::Day(zone) => return (zone.date(at_us).to_string(), zone.day(at_us).1),
            Self::Tenant => row.tenant.to_string(),
            Self::User => row.user.to_string(),
            Self::Model => row.model.clone().unwrap_or_default(),
            Self::Run if row.is_node_overhead() => LedgerRow::NODE_OVERHEAD.to_owned(),
            Self::Run => row.run.to_string(),
            Self::Tag(tag) => row.tags.get(tag).cloned().unwrap_or_default(),
        };
        (key, u64::MAX)
    }
}

/// The totals of one group or of the entire report.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CostTotal {
    /// The value that the group shares, such as a tenant name. Empty for ledger rows that have no such value.
    pub key: String,
    pub runs: u64,
    pub gpu_milli_us: u128,
    /// Cost in millionths of the currency unit. Each row is rounded down before summing.
    pub cost_micro: u128,
}

#[derive(Debug, Clone, Default)]
struct Group {
    runs: BTreeSet<u64>,
    gpu_milli_us: u128,
    cost_micro: u128,
}

impl Group {
    fn add(&mut self, row: &LedgerRow, since_us: u64, until_us: u64) {
        if !row.is_node_overhead() {
            self.runs.insert(row.run.0);
        }
        // A u128 is large enough for the lifetime usage of 10^15 devices.
        self.gpu_milli_us =
            self.gpu_milli_us
                .saturating_add(gpu_milli_us(row.gpu_milli(), since_us, until_us));
        self.cost_micro = self
            .cost_micro
            .saturating_add(u128::from(row.cost_within_micro(since_us, until_us)));
    }

    fn total(&self, key: &str) -> CostTotal {
        CostTotal {
            key: key.to_owned(),
            runs: self.runs.len() as u64,
            gpu_milli_us: self.gpu_milli_us,
            cost_micro: self.cost_micro,
        }
    }
}

/// Accumulates ledger rows into a cost report.
#[derive(Debug, Clone)]
pub struct CostReport {
    by: CostBy,
    since_us: u64,
    until_us: u64,
    through: u64,
    simulated: bool,
    groups: BTreeMap<String, Group>,
    /// Totals by device model and price.
    rates: BTreeMap<(String, u64), Group>,
    overall: Group,
    node_overhead: Option<Group>,
}

impl CostReport {
    /// Creates an empty report for the window from `since_us` to `until_us`.
    pub fn new(by: CostBy, since_us: u64, until_us: u64) -> Self {
        Self {
            by,
            since_us,
            until_us,
            through: 0,
            simulated: false,
            groups: BTreeMap::new(),
            rates: BTreeMap::new(),
            overall: Group::default(),
            node_overhead: None,
        }
    }

    /// Adds the part of a row that falls within the window.
    ///
    /// The store adds its own rows. The caller must add the outbox records after [`Self::through`], and one row ending
    /// now for each open allocation.
    pub fn add(&mut self, row: &LedgerRow) {
        self.add_within(row, 0, u64::MAX);
    }

    /// Adds the part of a row within a time range. Splitting a row into adjacent ranges causes no rounding error.
    pub fn add_within(&mut self, row: &LedgerRow, since_us: u64, until_us: u64) {
        let Some(clipped) = row.clipped(self.since_us.max(since_us), self.until_us.min(until_us))
        else {
            return;
        };
        self.simulated |= clipped.simulated;
        let (since_us, until_us) = (clipped.start_us, clipped.end_us);
        let mut at_us = since_us;
        loop {
            let (key, group_end_us) = self.by.group(row, at_us);
            // Also stop if time no longer advances, which happens at the calendar's limit, the year 9999.
            let is_last = group_end_us >= until_us || group_end_us <= at_us;
            let end_us = if is_last { until_us } else { group_end_us };
            self.groups.entry(key).or_default().add(row, at_us, end_us);
            if is_last {
                break;
            }
            at_us = end_us;
        }
        self.overall.add(row, since_us, until_us);
        if row.is_node_overhead() {
            self.node_overhead
                .get_or_insert_default()
                .add(row, since_us, until_us);
        }
        if let Some(model) = &clipped.device_model {
            self.rates
                .entry((model.clone(), clipped.price_per_gpu_hour_micro))
                .or_default()
                .add(row, since_us, until_us);
        }
    }

    pub(crate) fn set_through(&mut self, through: u64) {
        self.through = through;
    }

    /// Returns the sequence number of the last accounting record in the report. The caller must add later records.
    pub fn through(&self) -> u64 {
        self.through
    }

    pub fn simulated(&self) -> bool {
        self.simulated
    }

    /// Returns the groups by descending cost, then GPU time, then key. Months and days are chronological.
    pub fn rows(&self) -> Vec<CostTotal> {
        let mut rows: Vec<CostTotal> = self
            .groups
            .iter()
            .map(|(key, group)| group.total(key))
            .collect();
        if matches!(self.by, CostBy::Month(_) | CostBy::Day(_)) {
            return rows;
        }
        rows.sort_by(|one, other| {
            (other.cost_micro, other.gpu_milli_us)
                .cmp(&(one.cost_micro, one.gpu_milli_us))
                .then_with(|| one.key.cmp(&other.key))
        });
        rows
    }

    /// Returns the totals per device model and price, sorted by both.
    pub fn rates(&self) -> impl Iterator<Item = (&str, u64, CostTotal)> {
        self.rates
            .iter()
            .map(|((model, price), group)| (model.as_str(), *price, group.total(model)))
    }

    /// Returns the part of the total that is overhead of provisioned nodes, if there is any.
    pub fn node_overhead(&self) -> Option<CostTotal> {
        Some(self.node_overhead.as_ref()?.total(LedgerRow::NODE_OVERHEAD))
    }

    /// Returns the grand total. A run in several groups counts once.
    pub fn total(&self) -> CostTotal {
        self.overall.total("")
    }
}
