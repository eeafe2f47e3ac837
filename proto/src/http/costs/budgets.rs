//! Budgets, and how much of them is spent.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A budget. The request replaces all settings of the budget.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetRequest {
    /// Tenant whose costs count, together with those of all tenants below it. Give either `tenant` or `tag`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Cost tag: the costs of all runs that have it count. Give either `tenant` or `tag`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<BudgetTag>,
    /// Amount for each period, in millionths of the currency.
    pub amount_micro: u64,
    /// `week`, `month` or `quarter` in the platform's time zone, or `once` for a budget that never starts again.
    pub period: String,
    /// Part of the amount, in percent, at which users are warned.
    pub warn_at_percent: u32,
    /// Whether runs may no longer start after the amount is spent.
    pub stop: bool,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A cost tag.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetTag {
    /// Key of the tag.
    pub key: String,
    /// Value of the tag.
    pub value: String,
}

/// A budget and how much of it is spent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BudgetView {
    /// Name of the budget.
    pub name: String,
    /// Tenant whose costs count, together with those of all tenants below it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Cost tag: the costs of all runs that have it count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<BudgetTag>,
    /// Amount for each period, in millionths of the currency.
    pub amount_micro: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// `week`, `month` or `quarter` in the platform's time zone, or `once`.
    pub period: String,
    /// Part of the amount, in percent, at which users are warned.
    pub warn_at_percent: u32,
    /// Whether runs may no longer start after the amount is spent.
    pub stop: bool,
    /// `within` the amount, `warned`, `spent` (runs still start) or `stopped` (no run starts).
    pub state: String,
    /// When the current period began.
    pub period_start_us: u64,
    /// When the current period ends. Absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period_end_us: Option<u64>,
    /// Spent in the current period, with the costs of live runs up to now.
    pub spent_micro: u64,
    /// What live runs cost in each hour.
    pub rate_micro_per_hour: u64,
    /// What will be spent at the end of the period if no run starts or ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projected_micro: Option<u64>,
    /// When the amount will be spent at the current rate. Absent if not in this period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached_us: Option<u64>,
    /// With `dry_run`: waiting runs that this budget would keep from starting.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds_back: Vec<String>,
}

/// Budgets that the caller may read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BudgetList {
    /// Budgets, by name.
    pub budgets: Vec<BudgetView>,
}
