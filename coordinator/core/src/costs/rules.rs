//! Records changes to prices, devices and chargeback rules, so that reports for past months never change.

use super::{ChargebackRules, FinanceHistory, NodeDevices, PriceList};
use crate::nodes::Node;
use crate::state::{Event, State};
use platform_spec::{NodeName, PEOPLE_LEVEL};
use std::collections::BTreeMap;

impl State {
    /// Returns the history of prices, devices and chargeback rules since the cluster reached [`PEOPLE_LEVEL`].
    pub fn finance_history(&self) -> &FinanceHistory {
        &self.finance_history
    }

    pub(crate) fn update_finance_history(&mut self, events: &[Event]) {
        if self.rules < PEOPLE_LEVEL {
            return;
        }
        if self.finance_history.is_empty() {
            self.record_prices(self.time_us);
            self.record_chargeback_rules();
            let nodes: Vec<NodeName> = self.nodes.keys().cloned().collect();
            nodes.iter().for_each(|node| self.record_devices(node));
        }
        for event in events {
            match event {
                Event::SettingsChanged => {
                    self.record_prices(self.time_us);
                    self.record_chargeback_rules();
                }
                Event::NodeChanged { node } => self.record_devices(node),
                _ => {}
            }
        }
    }

    /// Records the policy's prices as effective from `from_us`, if they changed.
    pub(super) fn record_prices(&mut self, from_us: u64) {
        if self.rules < PEOPLE_LEVEL {
            return;
        }
        let lists = &mut self.finance_history.prices;
        lists.pop_if(|last| last.from_us == from_us);
        if lists
            .last()
            .is_none_or(|last| *last != PriceList::of(&self.policy, last.from_us))
        {
            lists.push(PriceList::of(&self.policy, from_us));
        }
    }

    fn record_chargeback_rules(&mut self) {
        let rules = ChargebackRules::of(&self.policy.finance, &self.tenants);
        let known = &mut self.finance_history.rules;
        if known.values().next_back() != Some(&rules) {
            let month = self.policy.time_zone.date(self.time_us).month_text();
            // Drop entries for later months, which exist if a time zone change moved the date back into the previous
            // month.
            known.retain(|other, _| *other < month);
            known.insert(month, rules);
        }
    }

    fn record_devices(&mut self, name: &NodeName) {
        let mut by_model = BTreeMap::new();
        // The host cluster owns the GPUs of a provisioned pool, so they are never idle capacity.
        let is_capacity = |node: &&Node| node.provisioned.is_none() && !node.is_lost();
        if let Some(node) = self.nodes.get(name).filter(is_capacity) {
            for device in &node.description.devices {
                *by_model.entry(device.model.clone()).or_default() += 1;
            }
        }
        let devices = &mut self.finance_history.devices;
        let last = devices.get(name).and_then(|known| known.last());
        if last.map_or(!by_model.is_empty(), |last| last.by_model != by_model) {
            let from_us = self.time_us;
            devices
                .entry(name.clone())
                .or_default()
                .push(NodeDevices { from_us, by_model });
        }
    }
}
