//! Tenants and their per-pool quotas.

use super::dimension::QuotaDimension;
use super::exceptions::ExceptionGrant;
use super::usage_limits::UsageLimits;
use platform_spec::{Exception, PoolName, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Maximum depth of the tenant tree: company, department, team and three more levels.
pub const MAX_TENANT_DEPTH: usize = 6;

/// A team that owns GPU quota. Tenants form a tree, and a tenant's usage includes that of its descendants.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Tenant {
    pub name: TenantName,
    pub created_us: u64,
    /// Parent tenant, or `None` at the top level.
    #[serde(default)]
    pub parent: Option<TenantName>,
    /// Fair-share weight for borrowed capacity, relative to sibling tenants.
    #[serde(default = "Tenant::default_weight")]
    pub weight: u32,
    /// Quota per pool. In a pool with no entry, the tenant shares the unassigned part of its nearest ancestor's quota.
    #[serde(rename = "quota_milli")]
    pub quotas: BTreeMap<PoolName, Quota>,
    /// Quotas per pool and device model, which apply in addition to `quotas`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub model_quotas: BTreeMap<PoolName, BTreeMap<String, Quota>>,
    /// Limits on users, CPUs and memory per pool. They are independent of `quotas`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub usage_limits: BTreeMap<PoolName, UsageLimits>,
    /// Container security exceptions. Descendants do not inherit them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub exceptions: BTreeMap<Exception, ExceptionGrant>,
}

/// A tenant's quota in one pool, in thousandths of a device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredQuota")]
pub struct Quota {
    /// Guaranteed amount, reclaimed from borrowers on demand.
    pub quota_milli: u64,
    /// Hard limit, including borrowed devices. `None` is unlimited.
    pub limit_milli: Option<u64>,
    /// Maximum idle quota that other tenants may borrow. `None` is unlimited.
    pub lend_milli: Option<u64>,
}

/// Serialized forms of [`Quota`]. The legacy form stores only `quota_milli`.
#[derive(Deserialize)]
#[serde(untagged)]
enum StoredQuota {
    Guarantee(u64),
    Line {
        quota_milli: u64,
        limit_milli: Option<u64>,
        lend_milli: Option<u64>,
    },
}

impl From<StoredQuota> for Quota {
    fn from(form: StoredQuota) -> Self {
        match form {
            StoredQuota::Guarantee(quota_milli) => Self {
                quota_milli,
                limit_milli: None,
                lend_milli: None,
            },
            StoredQuota::Line {
                quota_milli,
                limit_milli,
                lend_milli,
            } => Self {
                quota_milli,
                limit_milli,
                lend_milli,
            },
        }
    }
}

impl Quota {
    /// Returns the idle quota that cannot be lent while the owner uses `used_milli`.
    pub fn reserved_milli(&self, used_milli: u64) -> u64 {
        self.lend_milli.map_or(0, |lend| {
            self.quota_milli
                .saturating_sub(lend)
                .saturating_sub(used_milli)
        })
    }
}

impl Tenant {
    /// Creates a top-level tenant without quotas.
    pub fn new(name: TenantName, created_us: u64) -> Self {
        Self {
            name,
            created_us,
            parent: None,
            weight: Self::default_weight(),
            quotas: BTreeMap::new(),
            model_quotas: BTreeMap::new(),
            usage_limits: BTreeMap::new(),
            exceptions: BTreeMap::new(),
        }
    }

    pub fn quota(&self, dimension: QuotaDimension<'_>) -> Option<&Quota> {
        match dimension.model {
            None => self.quotas.get(dimension.pool),
            Some(model) => self.model_quotas.get(dimension.pool)?.get(model),
        }
    }

    pub fn set_quota(&mut self, dimension: QuotaDimension<'_>, quota: Option<Quota>) {
        match (dimension.model, quota) {
            (None, Some(quota)) => drop(self.quotas.insert(dimension.pool.clone(), quota)),
            (None, None) => drop(self.quotas.remove(dimension.pool)),
            (Some(model), Some(quota)) => {
                let models = self.model_quotas.entry(dimension.pool.clone()).or_default();
                models.insert(model.to_owned(), quota);
            }
            (Some(model), None) => {
                if let Some(models) = self.model_quotas.get_mut(dimension.pool) {
                    models.remove(model);
                    if models.is_empty() {
                        self.model_quotas.remove(dimension.pool);
                    }
                }
            }
        }
    }

    /// Sums the tenant's quotas for individual GPU models in a pool, skipping the `excluded` GPU model.
    pub fn models_quota_milli(&self, pool: &PoolName, excluded: Option<&str>) -> u64 {
        self.model_quotas
            .get(pool)
            .into_iter()
            .flatten()
            .filter(|(model, _)| Some(model.as_str()) != excluded)
            .map(|(_, quota)| quota.quota_milli)
            .fold(0, u64::saturating_add)
    }

    fn default_weight() -> u32 {
        1
    }
}

/// Iterates over a tenant and its ancestors, nearest first. Terminates even on a missing parent or a cycle.
pub fn tenant_and_ancestors<'a>(
    tenants: &'a BTreeMap<TenantName, Tenant>,
    name: &TenantName,
) -> impl Iterator<Item = &'a Tenant> {
    let mut next = tenants.get(name);
    std::iter::from_fn(move || {
        let tenant = next?;
        next = tenant
            .parent
            .as_ref()
            .and_then(|parent| tenants.get(parent));
        Some(tenant)
    })
    // Bound the walk in case of a cycle.
    .take(tenants.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quota_stored_as_plain_number_loads_with_no_usage_or_lending_limit() {
        let quota = Quota {
            quota_milli: 2_000,
            limit_milli: None,
            lend_milli: None,
        };
        let old = rmp_serde::to_vec_named(&2_000_u64).expect("a number encodes");
        assert_eq!(rmp_serde::from_slice::<Quota>(&old).ok(), Some(quota));
        let new = rmp_serde::to_vec_named(&quota).expect("a quota encodes");
        assert_eq!(rmp_serde::from_slice::<Quota>(&new).ok(), Some(quota));
    }

    #[test]
    fn idle_quota_withheld_from_borrowers_shrinks_as_owner_uses_more() {
        let quota = |lend_milli| Quota {
            quota_milli: 8_000,
            limit_milli: None,
            lend_milli,
        };
        assert_eq!(
            quota(None).reserved_milli(0),
            0,
            "all quota can be lent by default"
        );
        assert_eq!(quota(Some(3_000)).reserved_milli(0), 5_000);
        assert_eq!(quota(Some(3_000)).reserved_milli(4_000), 1_000);
        assert_eq!(quota(Some(3_000)).reserved_milli(6_000), 0);
        assert_eq!(quota(Some(9_000)).reserved_milli(0), 0);
    }

    #[test]
    fn ancestor_iteration_terminates_on_cycle() {
        let name = |text: &str| TenantName::new(text).expect("the name is valid");
        let child_of = |child: &str, parent: &str| {
            let mut tenant = Tenant::new(name(child), 0);
            tenant.parent = Some(name(parent));
            (tenant.name.clone(), tenant)
        };
        let tenants = BTreeMap::from([child_of("a", "b"), child_of("b", "a")]);
        assert_eq!(tenant_and_ancestors(&tenants, &name("a")).count(), 2);
    }
}
