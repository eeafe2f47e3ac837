//! A month of the platform's calendar, with the prices, devices and rules that it had.

use coordinator_core::costs::{ChargebackRules, FinanceHistory, NodeDevices, PriceList};
use platform_spec::{Date, NodeName, Zone};
use std::collections::BTreeMap;

/// A month, as far as it has passed.
#[derive(Debug, Clone)]
pub struct Month {
    /// `2026-11`.
    pub name: String,
    /// Its first moment, in microseconds since 1970.
    pub start_us: u64,
    /// The first moment of the next month.
    pub end_us: u64,
    /// Its end, or the present while it lasts.
    pub until_us: u64,
    /// The rules in force at `until_us`.
    pub rules: ChargebackRules,
    pub(crate) periods: Vec<PricePeriod>,
    pub(crate) devices: BTreeMap<NodeName, Vec<NodeDevices>>,
}

/// A day, or the part of one between changes of the price list.
#[derive(Debug, Clone)]
pub(crate) struct PricePeriod {
    pub start_us: u64,
    pub end_us: u64,
    /// Start and end of its day.
    pub day: (u64, u64),
    /// Absent: before prices were recorded.
    pub prices: Option<PriceList>,
}

impl Month {
    /// The month in which a date lies.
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
