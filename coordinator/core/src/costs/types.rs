//! What finance needs beside the ledger: list prices, devices and chargeback rules, as they were at each time.

use coordinator_admission::quotas::TenantTree;
use platform_spec::{FinancePolicy, NodeName, Policy};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The past of prices, devices and chargeback rules. It grows only when one of them changes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct FinanceHistory {
    /// Oldest first.
    pub prices: Vec<PriceList>,
    /// For each node, oldest first.
    pub devices: BTreeMap<NodeName, Vec<NodeDevices>>,
    /// The last rules of each month in which they changed, by `2026-11`.
    pub rules: BTreeMap<String, ChargebackRules>,
}

impl FinanceHistory {
    /// Whether nothing is recorded.
    pub fn is_empty(&self) -> bool {
        self.prices.is_empty()
    }
}

/// The list prices and discounts from a moment on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PriceList {
    /// When, in microseconds since 1970.
    pub from_us: u64,
    /// ISO 4217 code.
    pub currency: String,
    /// For each GPU-hour by device model, in millionths of the currency.
    pub by_model_micro: BTreeMap<String, u64>,
    /// For all other models.
    pub default_micro: u64,
    /// As in [`FinancePolicy::discounts`].
    pub discounts: BTreeMap<String, u32>,
}

impl PriceList {
    /// The prices of a policy.
    pub fn of(policy: &Policy, from_us: u64) -> Self {
        Self {
            from_us,
            currency: policy.currency.clone(),
            by_model_micro: policy.gpu_hour_price_micro.clone(),
            default_micro: policy.default_gpu_hour_price_micro,
            discounts: policy.finance.discounts.clone(),
        }
    }

    /// List price of a GPU-hour of a device model.
    pub fn price_micro(&self, device_model: &str) -> u64 {
        let own = self.by_model_micro.get(device_model);
        own.copied().unwrap_or(self.default_micro)
    }
}

/// The devices of a node from a moment on. A lost node has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeDevices {
    /// When, in microseconds since 1970.
    pub from_us: u64,
    /// How many of each model.
    pub by_model: BTreeMap<String, u32>,
}

/// Everything that decides which cost centre pays.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChargebackRules {
    /// Cost centres and shared cost.
    pub policy: FinancePolicy,
    /// The parent of each tenant that has one.
    pub parents: BTreeMap<String, String>,
}

impl ChargebackRules {
    /// The rules of a policy, for this tree of tenants.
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
