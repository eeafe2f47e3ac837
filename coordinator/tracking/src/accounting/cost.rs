//! What was held and what it cost, grouped: exact sums of ledger rows, clipped to a window.
//!
//! Pure. Rows of the store and rows that only the replicated state knows (allocations still open,
//! records not exported yet) are folded by the same code, so that a report is one number, not two.

use platform_spec::{LedgerRow, Zone, gpu_milli_us};
use std::collections::{BTreeMap, BTreeSet};

/// What a cost report groups by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CostBy {
    /// Who is charged.
    Tenant,
    /// Who submitted.
    User,
    /// Model the run is for.
    Model,
    /// The run.
    Run,
    /// Month of a time zone. A row that crosses the end of one counts in each, in part.
    Month(Zone),
    /// Day of a time zone, in the same way.
    Day(Zone),
    /// Value of a cost tag.
    Tag(String),
}

impl CostBy {
    /// `tenant`, `user`, `model`, `run`, else the key of a cost tag.
    pub fn new(by: &str) -> Self {
        match by {
            "tenant" => Self::Tenant,
            "user" => Self::User,
            "model" => Self::Model,
            "run" => Self::Run,
            tag => Self::Tag(tag.to_owned()),
        }
    }

    /// As [`Self::new`], and `month` or `day`, also after `calendar:`. `tag:KEY` is a cost tag whatever its key.
    pub fn in_zone(by: &str, zone: Zone) -> Self {
        match (by, by.strip_prefix("tag:")) {
            (_, Some(key)) => Self::Tag(key.to_owned()),
            ("month" | "calendar:month", _) => Self::Month(zone),
            ("day" | "calendar:day", _) => Self::Day(zone),
            _ => Self::new(by),
        }
    }

    /// The group of a row at a moment, and until when it stays in it.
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
            Self::Run => row.run.to_string(),
            Self::Tag(tag) => row.tags.get(tag).cloned().unwrap_or_default(),
        };
        (key, u64::MAX)
    }
}

/// One group, or the whole.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct CostTotal {
    /// Value of what is grouped by; empty: none given.
    pub key: String,
    /// Different runs that held something.
    pub runs: u64,
    /// Thousandths of a GPU times microseconds. Exact.
    pub gpu_milli_us: u128,
    /// Millionths of the currency: each row rounded down, then summed.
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
        self.runs.insert(row.run.0);
        // A u128 of milli-microseconds holds the whole life of 10^15 devices.
        self.gpu_milli_us =
            self.gpu_milli_us
                .saturating_add(gpu_milli_us(row.share_milli, since_us, until_us));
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

/// A cost report under way: rows are added, then it is read.
#[derive(Debug, Clone)]
pub struct CostReport {
    by: CostBy,
    since_us: u64,
    until_us: u64,
    through: u64,
    simulated: bool,
    groups: BTreeMap<String, Group>,
    /// By device model and the price charged.
    rates: BTreeMap<(String, u64), Group>,
    overall: Group,
}

impl CostReport {
    /// An empty report on the window from `since_us` until `until_us`.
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
        }
    }

    /// Adds the part of a row that lies within the window.
    ///
    /// The store's rows are in already. A caller adds what the store cannot know: the rows of outbox
    /// records above [`Self::through`], and one row for each allocation still open, ended now.
    pub fn add(&mut self, row: &LedgerRow) {
        self.add_within(row, 0, u64::MAX);
    }

    /// Adds only the part of a row between two moments. Adjacent parts add up to the row exactly.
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
            // The calendar ends with the year 9999.
            let is_last = group_end_us >= until_us || group_end_us <= at_us;
            let end_us = if is_last { until_us } else { group_end_us };
            self.groups.entry(key).or_default().add(row, at_us, end_us);
            if is_last {
                break;
            }
            at_us = end_us;
        }
        self.overall.add(row, since_us, until_us);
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

    /// Highest outbox record that the report has seen: what is above it is the caller's to add.
    pub fn through(&self) -> u64 {
        self.through
    }

    /// Whether some of it was on simulated devices.
    pub fn simulated(&self) -> bool {
        self.simulated
    }

    /// The groups, largest cost first, then longest held, then by key; months and days in order of time.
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

    /// What was charged at each price of each device model, in their order.
    pub fn rates(&self) -> impl Iterator<Item = (&str, u64, CostTotal)> {
        self.rates
            .iter()
            .map(|((model, price), group)| (model.as_str(), *price, group.total(model)))
    }

    /// All groups together; a run in several groups counts once.
    pub fn total(&self) -> CostTotal {
        self.overall.total("")
    }
}
