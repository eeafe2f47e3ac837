//! Tenants, their quotas and their exceptions to container restrictions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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
    #[serde(default = "default_weight")]
    pub weight: u32,
    /// Number of its runs that have not ended.
    pub live_runs: u64,
    /// Its quotas.
    pub quotas: Vec<QuotaView>,
    /// Restrictions of containers that do not apply to its runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<ExceptionView>,
}

fn default_weight() -> u32 {
    1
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
#[serde(remote = "PreemptedView")]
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
platform_spec::serialize_both_names!(PreemptedView: claimant as "preemptor", claimant_tenant as "preemptor_tenant");

/// All quotas, with their current use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaList {
    /// Quotas, by tenant and pool.
    pub quotas: Vec<QuotaView>,
}
