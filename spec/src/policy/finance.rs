//! Future prices, discounts, cost centres and shared cost, which administrators set in the policy.

use crate::dual::dual_struct;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Discounts, cost centres and shared cost.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinancePolicy {
    /// Percentage discounts by `tenant:NAME` (including descendants) or `priority:CLASS`. The largest match applies.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub discounts: BTreeMap<String, u32>,
    /// Cost centres by `tag:KEY=VALUE` or `tenant:NAME` (including descendants). Tags take precedence.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub cost_centres: BTreeMap<String, String>,
    /// How idle GPUs and the platform's own cost are spread over cost centres.
    #[serde(default)]
    pub shared_cost: SharedCost,
    /// Monthly cost of the platform itself, in millionths of the currency.
    #[serde(default)]
    pub platform_cost_micro: u64,
}

/// How the cost of idle GPUs and of the platform itself is spread over cost centres.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SharedCost {
    /// Reported, but not allocated to cost centres.
    #[default]
    Keep,
    /// Allocated in proportion to each cost centre's usage charges.
    Usage,
    /// Split evenly across the policy's cost centres.
    Even,
}

impl FinancePolicy {
    /// Returns whether all fields have their default values.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

dual_struct! {
    /// A future price of a GPU model.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct ScheduledPriceView = from(stored);

    /// Stored form of a future price.
    #[derive(Eq, PartialOrd, Ord)]
    pub struct ScheduledPrice = from_wire(wire);

    shared {
        /// Time at which the price takes effect.
        pub from_us: u64,
        /// GPU model.
        pub gpu_model: String,
    }
    wire {
        /// Price of a GPU-hour, in millionths of the currency.
        pub price_micro: u64 = stored.price_per_gpu_hour_micro,
    }
    stored {
        /// Price of a GPU-hour, in millionths of the currency.
        pub price_per_gpu_hour_micro: u64 = wire.price_micro,
    }
}

/// Applies a discount, capped at 100 %, and rounds down to a millionth.
pub fn discounted_micro(price_micro: u64, percent: u32) -> u64 {
    let remaining_percent = u64::from(100_u32.saturating_sub(percent));
    price_micro / 100 * remaining_percent + price_micro % 100 * remaining_percent / 100
}
