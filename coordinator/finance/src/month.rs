//! A billing month, with the prices, devices and chargeback rules that applied during it.

use coordinator_core::costs::{ChargebackRules, FinanceHistory, NodeDevices, PriceList};
use platform_spec::{Date, NodeName, Zone};
use std::collections::BTreeMap;

/// A billing month, possibly still in progress.
#[derive(Debug, Clone)]
pub struct Month {
    /// Year and month, such as `2026-11`.
    pub name: String,
    /// Start of the month, in Unix microseconds.
    pub start_us: u64,
    /// Start of the next month, in Unix microseconds.
    pub end_us: u64,
    /// End of the month, or the current time if the month is in progress.
    pub until_us: u64,
    /// The rules in force at `until_us`.
    pub rules: ChargebackRules,
    pub(crate) periods: Vec<PricePeriod>,
    pub(crate) devices: BTreeMap<NodeName, Vec<NodeDevices>>,
}

/// A day, or the part of a day between two price changes.
#[derive(Debug, Clone)]
pub(crate) struct PricePeriod {
    pub start_us: u64,
    pub end_us: u64,
    /// Start and end of the containing day.
    pub day: (u64, u64),
    /// Prices in effect, or `None` if the period precedes the first recorded price list.
    pub prices: Option<PriceList>,
}

impl Month {
    /// Builds the month that contains `date`.
    pub fn new(zone: &Zone, date: Date, now_us: u64, history: &FinanceHistory) -> Self {
        let name = date.month_text();
        let (start_us, end_us) = zone.month(date);
        let until_us = now_us.clamp(start_us, end_us);
        let mut periods = Vec::new();
        let mut at_us = start_us;
        while at_us < until_us {
            let day = zone.day(at_us);
            let started = history.prices.partition_point(|list| list.from_us <= at_us);
            let change_us = history
                .prices
                .get(started)
                .map_or(u64::MAX, |next| next.from_us);
            let end_us = day.1.min(change_us).min(until_us);
            periods.push(PricePeriod {
                start_us: at_us,
                end_us,
                day,
                prices: history.prices[..started].last().cloned(),
            });
            at_us = end_us;
        }
        let rules = history.rules.range(..=name.clone()).next_back();
        Self {
            rules: rules.map(|(_, rules)| rules.clone()).unwrap_or_default(),
            name,
            start_us,
            end_us,
            until_us,
            periods,
            devices: history.devices.clone(),
        }
    }
}
