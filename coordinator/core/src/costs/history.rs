//! History of list prices, devices and chargeback rules, for finance reports.

use coordinator_admission::quotas::TenantTree;
use platform_spec::{FinancePolicy, NodeName, Policy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// History of prices, devices and chargeback rules. Grows only when one of them changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FinanceHistory {
    /// Price lists, oldest first.
    pub prices: Vec<PriceList>,
    /// Device counts per node, oldest first.
    pub devices: BTreeMap<NodeName, Vec<NodeDevices>>,
    /// Chargeback rules at the end of each month in which they changed, keyed by month, such as `2026-11`.
    pub rules: BTreeMap<String, ChargebackRules>,
}

impl FinanceHistory {
    pub fn is_empty(&self) -> bool {
        self.prices.is_empty()
    }
}

/// List prices and discounts, effective from `from_us`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PriceList {
    pub from_us: u64,
    /// ISO 4217 code.
    pub currency: String,
    /// Price per GPU-hour by device model, in millionths of the currency.
    pub by_model_micro: BTreeMap<String, u64>,
    /// Price for unlisted device models.
    pub default_micro: u64,
    /// Discount percentages, keyed as in [`FinancePolicy::discounts`].
    pub discounts: BTreeMap<String, u32>,
}

impl PriceList {
    pub fn of(policy: &Policy, from_us: u64) -> Self {
        Self {
            from_us,
            currency: policy.currency.clone(),
            by_model_micro: policy.gpu_hour_price_micro.clone(),
            default_micro: policy.default_gpu_hour_price_micro,
            discounts: policy.finance.discounts.clone(),
        }
    }

    pub fn price_micro(&self, device_model: &str) -> u64 {
        let own = self.by_model_micro.get(device_model);
        own.copied().unwrap_or(self.default_micro)
    }
}

/// A node's device counts, effective from `from_us`. A lost node has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevices {
    pub from_us: u64,
    pub by_model: BTreeMap<String, u32>,
}

/// The rules that decide which cost centre pays for a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChargebackRules {
    pub policy: FinancePolicy,
    pub parents: BTreeMap<String, String>,
}

impl ChargebackRules {
    pub fn of(policy: &FinancePolicy, tenants: &TenantTree) -> Self {
        let mut parents = BTreeMap::new();
        if !policy.cost_centres.is_empty() {
            for tenant in tenants.values() {
                if let Some(parent) = &tenant.parent {
                    parents.insert(tenant.name.to_string(), parent.to_string());
                }
            }
        }
        Self {
            policy: policy.clone(),
            parents,
        }
    }
}
