//! Settings of the platform: tenants, secrets, quotas, policy and tokens; and the cost report.

use platform_spec::{FinancePolicy, RunPolicy, ServingPolicy};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The user of a token, and the platform that answers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Whoami {
    /// User name.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin` or `platform-admin`.
    pub role: String,
    /// Id of the token, as in `platform tokens list`.
    pub token: String,
    /// Version of the coordinator.
    pub server_version: String,
    /// Whether some node has simulated GPUs.
    pub simulated: bool,
    /// Currency of all prices and costs, as an ISO 4217 code.
    pub currency: String,
}

/// A new tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantRequest {
    /// Name: lower-case letters, digits, `-`, `_` and `.`.
    pub name: String,
    /// Tenant above it. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Weight from 1 to 1000: its part of the idle GPUs, relative to the other tenants with the same parent. Absent: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

/// Changes to a tenant. Fields that are absent stay as they are.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantChange {
    /// New tenant above it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Whether to remove the tenant above it. Give either `parent` or `top`.
    #[serde(default)]
    pub top: bool,
    /// Weight from 1 to 1000: its part of the idle GPUs, relative to the other tenants with the same parent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A tenant: a team or department with a quota.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantView {
    /// Name of the tenant.
    pub name: String,
    /// When it was created.
    pub created_us: u64,
    /// Tenant above it. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Its part of the idle GPUs, relative to the other tenants with the same parent.
    #[serde(default = "one")]
    pub weight: u32,
    /// Number of its runs that have not ended.
    pub live_runs: u64,
    /// Its quotas.
    pub quotas: Vec<QuotaView>,
    /// Restrictions of containers that do not apply to its runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<ExceptionView>,
}

/// A restriction of containers that does not apply to the runs of a tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExceptionView {
    /// `writable-root`, `host-network`, `many-processes` or `infiniband`.
    pub exception: String,
    /// Reason that was given.
    pub reason: String,
    /// Who allowed it, for example `user:ana@nlp`.
    pub by: String,
    /// When it was allowed.
    pub since_us: u64,
}

/// Lifts a restriction of containers for the runs of a tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExceptionRequest {
    /// Reason, for the audit log.
    pub reason: String,
}

/// A value for a secret. No request returns it.
#[derive(Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SecretRequest {
    /// The value, at most 32 KiB.
    pub value: String,
}

/// A secret, without its value.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SecretView {
    /// Name of the secret.
    pub name: String,
    /// Tenant whose runs may read it.
    pub tenant: String,
    /// When its value was set.
    pub set_us: u64,
    /// Who set it, for example `user:ana@nlp`.
    pub set_by: String,
}

/// The secrets of a tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SecretList {
    /// Secrets, by name.
    pub secrets: Vec<SecretView>,
}

fn one() -> u32 {
    1
}

/// The tenants of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantList {
    /// Tenants, by name.
    pub tenants: Vec<TenantView>,
}

/// A tenant's quota in a pool. The request replaces all settings of the quota.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaRequest {
    /// Name of the tenant.
    pub tenant: String,
    /// Name of the pool.
    pub pool: String,
    /// GPU model to which the quota applies. Absent: all models together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed GPUs, in thousandths. Absent: the quota is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_milli: Option<u64>,
    /// Most GPUs that the tenant may use with borrowed ones, in thousandths. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_milli: Option<u64>,
    /// Most GPUs of its idle quota that others may borrow, in thousandths. Absent: all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lend_milli: Option<u64>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A tenant's quota in a pool, and its current use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaView {
    /// Name of the tenant.
    pub tenant: String,
    /// Name of the pool.
    pub pool: String,
    /// GPU model to which the quota applies. Absent: all models together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed GPUs, in thousandths. Absent: the tenant has no quota here.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_milli: Option<u64>,
    /// Most GPUs that the tenant may use with borrowed ones, in thousandths. Absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_milli: Option<u64>,
    /// Most GPUs of its idle quota that others may borrow, in thousandths. Absent: all of it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lend_milli: Option<u64>,
    /// GPUs in use by the tenant and the tenants below it, in thousandths.
    pub used_milli: u64,
    /// Average use in the recent past, in thousandths of GPUs. The longer ago, the less it counts.
    #[serde(default)]
    pub recent_milli: u64,
    /// GPUs in use above the guaranteed number, in thousandths.
    pub borrowed_milli: u64,
    /// Guaranteed GPUs that other tenants use, in thousandths.
    pub lent_milli: u64,
    /// GPUs for which its own runs wait, in thousandths.
    pub waiting_milli: u64,
    /// With `dry_run`: runs that would be stopped and queued again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preempts: Vec<PreemptedView>,
}

/// A run that is stopped for another one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PreemptedView {
    /// Id of the run.
    pub run: String,
    /// Name of the run.
    pub name: String,
    /// Tenant of the run.
    pub tenant: String,
    /// Id of the run that gets the devices.
    pub claimant: String,
    /// Tenant of that run.
    pub claimant_tenant: String,
}

/// All quotas, with their current use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaList {
    /// Quotas, by tenant and pool.
    pub quotas: Vec<QuotaView>,
}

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
    pub sign_on: Option<super::SignOnPolicy>,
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

/// Costs of a period, grouped by a key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostReport {
    /// Key by which costs are grouped: `tenant`, `team`, `project`, `user`, `model`, `run`, `month`, `day` or the key of a
    /// cost tag.
    pub by: String,
    /// Start of the period.
    pub since_us: u64,
    /// End of the period.
    pub until_us: u64,
    /// Groups, highest cost first. Months and days are in order of time.
    pub rows: Vec<CostRow>,
    /// Sum of all groups.
    pub total: CostRow,
    /// The same costs by GPU model and price.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<CostRate>,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
    /// Whether some of the runs used simulated GPUs.
    pub simulated: bool,
}

/// Costs of one group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostRow {
    /// Value of the key. Empty: runs without the key.
    pub key: String,
    /// Number of runs.
    pub runs: u64,
    /// GPU time in microseconds: the share of each GPU multiplied by the time it was held.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
    /// The same cost in the currency, as an exact decimal: `12.500000`.
    #[serde(default)]
    pub cost: String,
}

/// Costs at one price of one GPU model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CostRate {
    /// GPU model.
    pub gpu_model: String,
    /// Price of a GPU-hour, in millionths of the currency.
    pub price_micro: u64,
    /// GPU time in microseconds.
    pub gpu_us: u64,
    /// Cost in millionths of the currency.
    pub cost_micro: u64,
}

/// A new access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// User to whom the token belongs.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin`, `platform-admin`, `agent` or `gateway`.
    pub role: String,
    /// How long the token is valid. Absent: 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A new access token with its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenCreated {
    /// The token.
    pub token: TokenView,
    /// The bearer token to send with requests. It is shown only once.
    pub secret: String,
}

/// A new invitation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationRequest {
    /// Tenant that newcomers join. Absent: the tenant of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// How long the invitation is valid, for as many newcomers as use it. Absent: 7 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A newcomer's answer to an invitation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationAnswer {
    /// Secret of the invitation.
    pub invitation: String,
    /// User name that the newcomer chooses. Nobody else of the tenant may have it.
    pub user: String,
}

/// An access token, without its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    /// Id of the token.
    pub id: String,
    /// User to whom it belongs.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Role of the user, or `invitation`.
    pub role: String,
    /// When it was created.
    pub created_us: u64,
    /// When it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_us: Option<u64>,
    /// Whether it was revoked.
    pub revoked: bool,
    /// Who is responsible for it: the user who created it, as `USER@TENANT`. Absent for tokens from a sign-on, which
    /// belong to their user, and for those of the platform itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When it was last used. After a restart of the coordinator it can be up to an hour too early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used_us: Option<u64>,
    /// Whether it is valid only while its owner has access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delegated: bool,
    /// Whether it is invalid only because its owner has no access now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// Ids of the tokens and invitations that end when it is revoked. Lists leave this out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<String>,
}

/// A new lifetime for an access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRenewal {
    /// How long the token is valid from now. Absent: 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// What ends with a person's access, and what remains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccessRevoked {
    /// User name.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Revoked tokens, sessions and invitations.
    pub tokens: Vec<TokenView>,
    /// Paused schedules, as `TENANT/NAME`.
    pub schedules: Vec<String>,
    /// Tokens that stay valid: those from the person's invitations, and those created as a platform administrator.
    pub remaining_tokens: Vec<TokenView>,
    /// Other people's invitations to the tenant. The person can join again under another name with any link that they have.
    pub open_invitations: Vec<TokenView>,
    /// The person's runs that have not ended. They continue, without access to the API.
    pub remaining_runs: Vec<String>,
    /// Whether the person uses single sign-on, and can log in again until the provider disables them.
    pub single_sign_on: bool,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
}

/// Access tokens that the caller may see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenList {
    /// Tokens, newest first.
    pub tokens: Vec<TokenView>,
}
