//! Tenants, their quotas and their exceptions to container restrictions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A new tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantRequest {
    /// Name: lower-case letters, digits, `-`, `_` and `.`.
    pub name: String,
    /// Parent tenant, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Fair-share weight for idle GPUs, relative to sibling tenants, from 1 to 1000. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

/// Changes to a tenant. Omitted fields are unchanged.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TenantChange {
    /// New parent tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Make this a top-level tenant. Mutually exclusive with `parent`.
    #[serde(default)]
    pub top: bool,
    /// Cost tags to reserve for the tenant and its descendants, as `KEY=VALUE`, in addition to those that it owns.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub add_owned_tags: Vec<String>,
    /// Owned cost tags to release, as `KEY=VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove_owned_tags: Vec<String>,
    /// Fair-share weight for idle GPUs, relative to sibling tenants, from 1 to 1000.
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
    /// Creation time.
    pub created_us: u64,
    /// Parent tenant, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<String>,
    /// Fair-share weight for idle GPUs, relative to sibling tenants.
    #[serde(default = "default_weight")]
    pub weight: u32,
    /// Number of unfinished runs.
    pub live_runs: u64,
    /// The tenant's quotas.
    pub quotas: Vec<QuotaView>,
    /// Container restrictions from which the tenant is exempt.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exceptions: Vec<ExceptionView>,
    /// Cost tags that only the tenant and its descendants may use, as `KEY=VALUE`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub owns: Vec<String>,
    /// Deployments, schedules and live runs of other tenants that still have one of these tags, up to 100. Only for
    /// platform administrators.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_tag_uses: Vec<String>,
}

fn default_weight() -> u32 {
    1
}

/// A tenant's exemption from a container restriction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ExceptionView {
    /// `writable-root`, `host-network`, `many-processes` or `infiniband`.
    pub exception: String,
    /// Reason for the exception.
    pub reason: String,
    /// Actor that granted the exception, for example `user:ana@nlp`.
    pub by: String,
    /// Time at which the exception was granted.
    pub since_us: u64,
}

/// Exempts a tenant's runs from a container restriction.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ExceptionRequest {
    /// Reason, for the audit log.
    pub reason: String,
}

/// The tenants of the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantList {
    /// Tenants, sorted by name.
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
    /// GPU model to which the quota applies. Omit for a quota across all models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed GPUs, in thousandths. Omit to remove the quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_milli: Option<u64>,
    /// Maximum GPUs including borrowed ones, in thousandths. Unlimited by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_milli: Option<u64>,
    /// Maximum idle quota that other tenants may borrow, in thousandths of a GPU. Unlimited by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lend_milli: Option<u64>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A tenant's quota in a pool, and its current use.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct QuotaView {
    /// Name of the tenant.
    pub tenant: String,
    /// Name of the pool.
    pub pool: String,
    /// GPU model to which the quota applies. Absent for a quota across all models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed GPUs, in thousandths. Absent if the tenant has no such quota.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gpu_milli: Option<u64>,
    /// Maximum GPUs including borrowed ones, in thousandths. Absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_milli: Option<u64>,
    /// Maximum idle quota that other tenants may borrow, in thousandths of a GPU. Absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lend_milli: Option<u64>,
    /// GPUs in use by the tenant and its descendants, in thousandths.
    pub used_milli: u64,
    /// The tenant's average GPU use, with recent use weighted most, in thousandths of a GPU.
    #[serde(default)]
    pub recent_milli: u64,
    /// GPUs in use above the guaranteed number, in thousandths.
    pub borrowed_milli: u64,
    /// Part of this tenant's quota that other tenants are borrowing, in thousandths of a GPU.
    pub lent_milli: u64,
    /// GPUs requested by the tenant's own queued runs, in thousandths.
    pub waiting_milli: u64,
    /// With `dry_run`: runs that would be preempted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub preempts: Vec<PreemptedView>,
    /// Maximum GPUs of one person in the tenant and its descendants, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_user_gpu_milli: Option<u64>,
    /// Maximum CPUs that the runs of the tenant and its descendants reserve, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_limit_milli: Option<u64>,
    /// Maximum memory that the runs of the tenant and its descendants reserve, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit_mib: Option<u64>,
    /// Whether the person with the fewest GPUs goes first within a priority, also in descendant tenants.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub user_fair_share: bool,
    /// Reserved CPUs, in thousandths. Present if they are limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_cpu_milli: Option<u64>,
    /// Reserved memory, in MiB. Present if it is limited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub used_memory_mib: Option<u64>,
    /// People who use or wait for GPUs, largest use first. Only in `GET /v1/quotas`, for tenants that the caller may see.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<UserUseView>,
    /// After a change of usage limits: up to 20 live runs that are too large to start or restart under them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub oversized_runs: Vec<String>,
}

/// One person's GPUs in a tenant and its descendants, including those of their tokens and excluding deployments.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct UserUseView {
    /// Name of the person.
    pub user: String,
    /// GPUs in use, in thousandths.
    pub used_milli: u64,
    /// GPUs requested by queued runs, in thousandths.
    pub waiting_milli: u64,
    /// Lowest per-user limit of the tenant and its ancestors, in thousandths of a GPU.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit_milli: Option<u64>,
}

/// Changes to a tenant's usage limits in a pool. Omitted fields and the GPU quota are unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UsageLimitsChange {
    /// Name of the tenant.
    pub tenant: String,
    /// Name of the pool.
    pub pool: String,
    /// Maximum GPUs of one person in the tenant and its descendants, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub per_user_gpu_milli: Option<u64>,
    /// Maximum CPUs that the runs of the tenant and its descendants reserve, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cpu_limit_milli: Option<u64>,
    /// Maximum memory that the runs of the tenant and its descendants reserve, in MiB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_limit_mib: Option<u64>,
    /// Whether the person with the fewest GPUs goes first within a priority, also in descendant tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_fair_share: Option<bool>,
    /// Limits to remove: `per_user`, `cpus` or `memory`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<UsageLimitName>,
    /// Return what would happen, without changing anything.
    #[serde(default)]
    pub dry_run: bool,
}

/// A usage limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageLimitName {
    /// GPUs of one person.
    PerUser,
    /// CPUs of the tenant.
    Cpus,
    /// Memory of the tenant.
    Memory,
}

/// A preempted run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(remote = "PreemptedView")]
pub struct PreemptedView {
    /// Id of the run.
    pub run: String,
    /// Name of the run. Empty if the caller may not see its tenant.
    pub name: String,
    /// Tenant of the run.
    pub tenant: String,
    /// Id of the preempting run, which gets the devices.
    pub claimant: String,
    /// Tenant of the preempting run.
    pub claimant_tenant: String,
}
platform_spec::serialize_both_names!(PreemptedView: claimant as "preemptor", claimant_tenant as "preemptor_tenant");

/// All quotas, with their current use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct QuotaList {
    /// Quotas, by tenant and pool.
    pub quotas: Vec<QuotaView>,
}
