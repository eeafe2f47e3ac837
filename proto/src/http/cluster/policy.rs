//! The policy of the platform, and dry runs of a changed policy.

use platform_spec::{FinancePolicy, RunPolicy, ServingPolicy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The rules of the platform: cost tags, limits, prices, preemption and serving. A change replaces the whole policy, so
/// read it first.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyView {
    /// Version of the policy. A change must name the version that was read, else it is refused as a conflict.
    pub version: u64,
    /// Required cost tags, by key.
    pub required_tags: BTreeMap<String, TagRule>,
    /// What to do with runs that lack a required tag: `off` (accept), `warn` or `enforce` (refuse).
    pub tag_mode: String,
    /// Most GPU memory on one device for runs of a model, in MiB, by model name or `prefix*`.
    pub gpu_memory_caps_mib: BTreeMap<String, u64>,
    /// Most GPU memory for all runs of a model together, in MiB, by model name or `prefix*`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub gpu_memory_cap_sums_mib: BTreeMap<String, u64>,
    /// Memory of each shared GPU that is reserved for its driver, in MiB. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_memory_reserve_mib: Option<u64>,
    /// Price of a GPU-hour by GPU model, in millionths of the currency.
    pub gpu_hour_price_micro: BTreeMap<String, u64>,
    /// Price of a GPU-hour for all other GPU models, in millionths of the currency.
    pub default_gpu_hour_price_micro: u64,
    /// Future prices, earliest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scheduled_prices: Vec<ScheduledPriceView>,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// How long a run may work before it can be stopped for another one.
    #[serde(default = "half_a_minute_ms")]
    pub minimum_run_ms: u64,
    /// Time after which past GPU use of a tenant counts half, when the scheduler decides which tenant is next. 0: only
    /// current use counts.
    #[serde(default = "a_day_ms")]
    pub fair_share_half_life_ms: u64,
    /// How long the next run may wait for room before the scheduler reserves devices for it.
    #[serde(default = "five_minutes_ms")]
    pub reservation_after_ms: u64,
    /// Pause after the first failure of a run before it is tried again. It doubles with each failure.
    #[serde(default = "five_seconds_ms")]
    pub retry_wait_ms: u64,
    /// Longest pause before a run is tried again.
    #[serde(default = "five_minutes_ms")]
    pub retry_wait_longest_ms: u64,
    /// Average utilization, in percent, below which a GPU is considered idle.
    pub idle_below_percent: u32,
    /// Idle time after which the user of a run is warned. Absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_warn_after_ms: Option<u64>,
    /// Idle time after which a run is stopped. Absent: never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_stop_after_ms: Option<u64>,
    /// Longest time for which a user may justify idle GPUs at once.
    pub longest_justification_ms: u64,
    /// Priority classes, by name. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_classes: Option<BTreeMap<String, PriorityClassView>>,
    /// Defaults and limits of deployments. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub serving: Option<ServingPolicy>,
    /// What to do about faults, by name of the fault or `prefix*`: `ignore`, `notify`, `avoid`, `quarantine` or
    /// `cordon`. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault_responses: Option<BTreeMap<String, String>>,
    /// Container image for runs that name none. Empty: such runs are processes of their nodes. Absent in a request: as
    /// before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub default_image: Option<String>,
    /// URL of the index from which a Python package must be installed, by name of the package or `prefix*`. Absent in a
    /// request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package_indexes: Option<BTreeMap<String, String>>,
    /// The sign-on provider and the mapping of its groups, if there is one. `PUT /v1/policy/sign-on` changes it; other
    /// requests leave it out or repeat it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<crate::http::SignOnPolicy>,
    /// Defaults of runs. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub runs: Option<RunPolicy>,
    /// Time zone of days and months for costs, budgets and prices, such as `Europe/Berlin`. Absent in a response: UTC.
    /// Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_zone: Option<String>,
    /// Discounts, cost centres and shared cost. Absent in a request: as before.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finance: Option<FinancePolicy>,
}

/// Request to try a policy on past submissions. Nothing is changed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PolicyTest {
    /// Policy to try.
    pub policy: PolicyView,
    /// Try it on everything that was submitted since this time.
    pub since_us: u64,
}

/// Result of trying a policy on past submissions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PolicyTested {
    /// Number of runs and releases that were checked.
    pub judged: u64,
    /// Those that the policy would have refused, newest first.
    pub refused: Vec<RefusedUnderPolicy>,
}

/// A run or release that a policy would have refused.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RefusedUnderPolicy {
    /// `run-17`, or `churn/v3` for a release.
    pub what: String,
    /// User who submitted it.
    pub user: String,
    /// Tenant that is charged.
    pub tenant: String,
    /// Error that the user would have got.
    pub message: String,
}

/// A priority class. It applies to its own priority and the lower ones down to the next class.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PriorityClassView {
    /// Priority from -100 to 100. Higher ones start first.
    pub priority: i32,
    /// Lowest role that may use it. Absent: everyone who may submit runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub role: Option<String>,
    /// Tenants that may use it, with all tenants below them. Empty: all tenants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tenants: Vec<String>,
    /// Whether its runs may stop runs of lower priority of the same tenant.
    #[serde(default = "yes")]
    pub preempts: bool,
}

fn yes() -> bool {
    true
}

fn five_seconds_ms() -> u64 {
    5_000
}

fn five_minutes_ms() -> u64 {
    300_000
}

fn a_day_ms() -> u64 {
    24 * 3_600 * 1000
}

fn half_a_minute_ms() -> u64 {
    30_000
}

/// A future price of a GPU model.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ScheduledPriceView {
    /// When it takes effect.
    pub from_us: u64,
    /// GPU model.
    pub gpu_model: String,
    /// Price of a GPU-hour, in millionths of the currency.
    pub price_micro: u64,
}

/// Rule for the values of a required cost tag.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TagRule {
    /// Allowed values. Empty: any value.
    #[serde(default)]
    pub allowed: Vec<String>,
}
