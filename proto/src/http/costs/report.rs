//! API types for the report of GPU time and cost over a period.

use platform_spec::{ModelCaller, TokenCounts};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Costs of a period, grouped by a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostReport {
    /// Key by which costs are grouped: `tenant`, `team`, `project`, `user`, `model`, `run`, `month`, `day`, `caller` or
    /// the key of a cost tag.
    pub by: String,
    /// Start of the period.
    pub since_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Groups, highest cost first. Months and days are in order of time.
    pub rows: Vec<CostRow>,
    /// Sum of all groups.
    pub total: CostRow,
    /// The part of `total` for which jobs of provisioned pools held GPUs that no run used. Absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_overhead: Option<CostRow>,
    /// Cost breakdown by GPU model and price.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<CostRate>,
    /// Details of a report by `caller`, whose `rows` are the callers' tenants, `(idle)` and `(other runs)`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub callers: Option<CallerCosts>,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// Whether some of the runs used simulated GPUs.
    pub simulated: bool,
}

/// The shares of language models' costs, by deployment and user, highest first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct CallerCosts {
    /// Shares of the deployments that the report's tenants pay for.
    pub shares: Vec<CallerCost>,
    /// The shares that the report's tenants have in other tenants' deployments. They are not part of `total`.
    pub elsewhere: Vec<CallerCost>,
}

/// One user's share of the cost of a language model.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CallerCost {
    /// Who called which deployment. For time without requests, `tenant` is `(idle)` and `user` is empty.
    pub caller: ModelCaller,
    /// Tenant that the ledger charges for the deployment.
    pub owner: String,
    /// Requests and tokens in the quarters of an hour that overlap the period.
    pub counts: TokenCounts,
    /// GPU time in microseconds.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
}

/// Costs of one group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostRow {
    /// Value of the grouping key, such as a user name. Empty for the group of runs that have no value.
    pub key: String,
    /// Number of runs.
    pub runs: u64,
    /// GPU time in microseconds: the share of each GPU multiplied by the time it was held.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
    /// Cost as an exact decimal, for example `12.500000`.
    #[serde(default)]
    pub cost: String,
}

/// Costs at one price of one GPU model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostRate {
    /// GPU model, or `CPU-core` or `memory-GiB`, which have no GPU time.
    pub gpu_model: String,
    /// Price of a GPU-hour, in millionths of the currency.
    pub price_micro: u64,
    /// GPU time in microseconds.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
}

/// The cost tags by which a period's costs can be grouped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CostTagKeys {
    /// Keys that at least one run of the period has, sorted.
    pub keys: Vec<String>,
}
