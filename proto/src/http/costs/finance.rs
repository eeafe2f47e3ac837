//! The platform's time zone, the history of prices, and cost by cost centre.

use platform_spec::SharedCost;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The time zone that defines day and month boundaries for costs, budgets and prices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimeZoneView {
    /// Name of the time zone, such as `Europe/Berlin` or `UTC`.
    pub time_zone: String,
    /// UTC offsets, earliest first. Empty for UTC.
    pub offsets: Vec<UtcOffset>,
}

/// An offset from UTC, in force until the next one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UtcOffset {
    /// Time at which the offset takes effect.
    pub from_us: u64,
    /// Seconds ahead of UTC.
    pub seconds: i32,
}

/// Prices and discounts over time.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PriceHistory {
    /// Past, current and announced list prices, by GPU model and time.
    pub prices: Vec<PricePeriod>,
    /// Past and current discounts.
    pub discounts: Vec<DiscountPeriod>,
}

/// A list price and its validity period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PricePeriod {
    /// GPU model. Absent for the default price.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Price of a GPU-hour, in millionths of the currency.
    pub price_micro: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// Time at which the price takes effect, or the start of the price history.
    pub from_us: u64,
    /// End of the validity period, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
}

/// A discount and its validity period.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiscountPeriod {
    /// Scope of the discount: `tenant:NAME` or `priority:CLASS`.
    pub runs_of: String,
    /// Discount in percent.
    pub percent: u32,
    /// Time at which the discount took effect.
    pub from_us: u64,
    /// Time at which the discount ended. Absent if it still applies.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
}

/// The cost of a month by cost centre.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "ChargebackReport")]
pub struct ChargebackReport {
    /// The month, such as `2026-11`.
    pub month: String,
    /// Start of the month.
    pub since_us: u64,
    /// End of the month, or now for the current month.
    pub until_us: u64,
    /// Whether the month is over.
    pub finished: bool,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// How idle-GPU and platform costs are allocated. Only platform administrators see this field and those costs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_cost: Option<SharedCost>,
    /// Cost centres, by name.
    pub rows: Vec<ChargebackRow>,
    /// Cost of idle GPUs and of the platform itself that is not allocated to any cost centre.
    pub kept: ChargebackRow,
    /// Sum of `rows` and `kept`.
    pub total: ChargebackRow,
}
platform_spec::serialize_both_names!(ChargebackReport: kept as "unallocated");

/// Charges for one cost centre, in millionths of the currency.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChargebackRow {
    /// Name of the cost centre. Empty for runs that match no rule.
    pub cost_centre: String,
    /// GPU time in microseconds.
    pub gpu_us: u64,
    /// Total discounts.
    pub discount_micro: u64,
    /// Usage charges after discounts.
    pub usage_micro: u64,
    /// Allocated share of the cost of idle GPUs.
    pub idle_micro: u64,
    /// Allocated share of the platform's own cost.
    pub platform_micro: u64,
    /// Sum of `usage_micro`, `idle_micro` and `platform_micro`.
    pub total_micro: u64,
}

/// Formats an amount in millionths as an exact decimal, such as `12.500000`.
pub fn exact_amount(micro: u64) -> String {
    format!("{}.{:06}", micro / 1_000_000, micro % 1_000_000)
}
