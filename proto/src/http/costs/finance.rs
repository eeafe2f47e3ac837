//! The platform's time zone, the history of prices, and cost by cost centre.

use platform_spec::SharedCost;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The time zone in which days and months of costs, budgets and prices begin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TimeZoneView {
    /// Name of the time zone, such as `Europe/Berlin` or `UTC`.
    pub time_zone: String,
    /// Its offsets from UTC, earliest first. Empty for UTC.
    pub offsets: Vec<UtcOffset>,
}

/// An offset from UTC, in force until the next one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UtcOffset {
    /// When it takes effect.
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

/// A list price and the time in which it applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PricePeriod {
    /// GPU model. Absent: all models without a price of their own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_model: Option<String>,
    /// Price of a GPU-hour, in millionths of the currency.
    pub price_micro: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// When it takes effect, or when the platform began to record prices.
    pub from_us: u64,
    /// When it ends. Absent: no end is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
}

/// A discount and the time in which it applies.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct DiscountPeriod {
    /// Runs that get it: `tenant:NAME` or `priority:CLASS`.
    pub runs_of: String,
    /// Discount in percent.
    pub percent: u32,
    /// When it took effect.
    pub from_us: u64,
    /// When it ended. Absent: it applies now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
}

/// The cost of a month by cost centre.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ChargebackReport {
    /// The month, such as `2026-11`.
    pub month: String,
    /// Start of the month.
    pub since_us: u64,
    /// End of the month, or the present while the month lasts.
    pub until_us: u64,
    /// Whether the month is over.
    pub finished: bool,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// How shared cost is spread. Absent: the caller is no platform administrator, and the report has no shared cost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shared_cost: Option<SharedCost>,
    /// Cost centres, by name.
    pub rows: Vec<ChargebackRow>,
    /// Shared cost that is spread over nobody.
    pub kept: ChargebackRow,
    /// Sum of `rows` and `kept`.
    pub total: ChargebackRow,
}

/// What one cost centre pays. Amounts are in millionths of the currency.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChargebackRow {
    /// Name of the cost centre. Empty: runs that match no rule.
    pub cost_centre: String,
    /// GPU time of its runs, in microseconds.
    pub gpu_us: u64,
    /// Discounts that its runs got.
    pub discount_micro: u64,
    /// What its runs were charged, after discounts.
    pub usage_micro: u64,
    /// Its part of the idle GPUs.
    pub idle_micro: u64,
    /// Its part of the platform's own cost.
    pub platform_micro: u64,
    /// Sum of usage, idle GPUs and platform.
    pub total_micro: u64,
}

/// An amount in millionths as an exact decimal in the currency: `12.500000`.
pub fn exact_amount(micro: u64) -> String {
    format!("{}.{:06}", micro / 1_000_000, micro % 1_000_000)
}
