//! Future prices, discounts, cost centres and shared cost, which administrators set in the policy.

use crate::dual::dual_struct;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Discounts, cost centres and shared cost.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinancePolicy {
    /// Discounts in percent, by `tenant:NAME` (with the tenants below it) or `priority:CLASS`. A run gets the largest
    /// that matches.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub discounts: BTreeMap<String, u32>,
    /// Cost centres, by `tag:KEY=VALUE` or `tenant:NAME` (with the tenants below it). A tag takes precedence over a tenant.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cost_centres: BTreeMap<String, String>,
    /// How idle GPUs and the platform's own cost are spread over cost centres.
    #[serde(default)]
    pub shared_cost: SharedCost,
    /// What the platform itself costs each month, in millionths of the currency.
    #[serde(default)]
    pub platform_cost_micro: u64,
}

/// How shared cost is spread over cost centres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SharedCost {
    /// It is shown, and stays with the platform.
    #[default]
    Keep,
    /// In proportion to what the runs of each cost centre were charged.
    Usage,
    /// In equal parts over the cost centres of the policy.
    Even,
}

impl FinancePolicy {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

dual_struct! {
    /// A future price of a GPU model.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct ScheduledPriceView = from(stored);

    /// A price that comes into effect.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct ScheduledPrice = from_wire(wire);

    shared {
        /// When it takes effect.
        pub from_us: u64,
        /// GPU model.
        pub gpu_model: String,
    }
    wire {
        /// Price of a GPU-hour, in millionths of the currency.
        pub price_micro: u64 = stored.price_per_gpu_hour_micro,
    }
    stored {
        /// For each GPU-hour, in millionths of the currency.
        pub price_per_gpu_hour_micro: u64 = wire.price_micro,
    }
}

/// A price less a discount of at most 100 %, rounded down to a millionth.
pub fn discounted_micro(price_micro: u64, percent: u32) -> u64 {
    let remaining_percent = u64::from(100_u32.saturating_sub(percent));
    price_micro / 100 * remaining_percent + price_micro % 100 * remaining_percent / 100
}
