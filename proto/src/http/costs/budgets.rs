//! Budgets, and how much of them is spent.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A budget. The request replaces all settings of the budget, except an omitted `stop_production`. The budget of a
/// user or token also keeps its scope if the request names none.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BudgetRequest {
    /// Tenant that the budget covers, including its descendants. Specify either `tenant` or `tag`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Limits the budget to this person's runs in `tenant`, which may be omitted if only one tenant has such a user.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Cost tag whose runs the budget covers. Specify either `tenant` or `tag`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<BudgetTag>,
    /// Amount for each period, in millionths of the currency.
    pub amount_micro: u64,
    /// `week`, `month` or `quarter` in the platform's time zone, or `once` for a budget that never resets.
    pub period: String,
    /// Warning threshold, as a percentage of the amount.
    pub warn_at_percent: u32,
    /// Whether to block new runs once the budget is spent.
    pub stop: bool,
    /// Whether to stop the GPU replicas of deployments too while the budget is spent. Requires `stop`. If omitted, the
    /// budget keeps its setting as long as `stop` is true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_production: Option<bool>,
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
#[serde(remote = "BudgetView")]
pub struct BudgetView {
    /// Name of the budget.
    pub name: String,
    /// Tenant that the budget covers, including its descendants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Person whose runs in `user_tenant` the budget covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Tenant of `user`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_tenant: Option<String>,
    /// Id of the token whose runs the budget covers. With `stop`, its active runs are cancelled once it is spent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Cost tag whose runs the budget covers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tag: Option<BudgetTag>,
    /// Amount for each period, in millionths of the currency.
    pub amount_micro: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// `week`, `month` or `quarter` in the platform's time zone, or `once`.
    pub period: String,
    /// Warning threshold, as a percentage of the amount.
    pub warn_at_percent: u32,
    /// Whether new runs are blocked once the budget is spent.
    pub stop: bool,
    /// Whether the GPU replicas of deployments are stopped too while the budget is spent.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stop_production: bool,
    /// `within` (below the warning threshold), `warned`, `spent` (runs still start) or `stopped` (no run starts).
    pub state: String,
    /// Start of the current period.
    pub period_start_us: u64,
    /// End of the current period. Absent if the budget never resets.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub period_end_us: Option<u64>,
    /// Amount spent in the current period, including the accrued cost of live runs.
    pub spent_micro: u64,
    /// Hourly cost of the runs now being charged to the budget, in millionths of the currency.
    pub rate_micro_per_hour: u64,
    /// Projected spend at the end of the period, assuming that no run starts or ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub projected_micro: Option<u64>,
    /// When the budget will run out at the current spending rate. Absent if it lasts through this period.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reached_us: Option<u64>,
    /// With `dry_run`: queued runs that this budget would block.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds_back: Vec<String>,
    /// Deployments that stop whenever this budget is spent. Only in the response to a change, dry run or preview.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stops_deployments: Vec<String>,
}
platform_spec::serialize_both_names!(BudgetView: holds_back as "blocked_runs");

/// Budgets that the caller may read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct BudgetList {
    /// Budgets, sorted by name.
    pub budgets: Vec<BudgetView>,
}
