//! The tenant tree. Children and quotas are indexed, because each scheduling decision looks them up several times and
//! there may be thousands of tenants.

use super::dimension::QuotaDimension;
use super::tenant::{Quota, Tenant, tenant_and_ancestors};
use super::usage_limits::{ExceededLimit, LimitOwner, Usage, UsageLimits};
use platform_spec::{PoolName, TenantName, WorkloadSpec};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;

/// Tenants by name. Dereferences to a read-only map; all changes go through [`Self::put`].
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TenantTree {
    by_name: BTreeMap<TenantName, Tenant>,
    children: BTreeMap<Option<TenantName>, BTreeSet<TenantName>>,
    /// Number of quotas per pool.
    quota_count: BTreeMap<PoolName, usize>,
    /// Number of quotas with a lending limit, per pool.
    lend_limit_count: BTreeMap<PoolName, usize>,
    /// Number of tenants with usage limits, per pool.
    usage_limit_count: BTreeMap<PoolName, usize>,
    /// Number of quotas that apply to a single GPU model, by pool and GPU model.
    models: BTreeMap<PoolName, BTreeMap<String, QuotaCounts>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct QuotaCounts {
    quota_count: usize,
    lend_limit_count: usize,
}

impl TenantTree {
    /// Inserts a tenant, replacing any with the same name.
    pub fn put(&mut self, tenant: Tenant) {
        if let Some(before) = self.by_name.remove(&tenant.name) {
            self.update_indexes(&before, false);
        }
        self.update_indexes(&tenant, true);
        self.by_name.insert(tenant.name.clone(), tenant);
    }

    /// Updates the named tenant, if it exists.
    pub fn update(&mut self, name: &TenantName, update: impl FnOnce(&mut Tenant)) {
        if let Some(mut tenant) = self.by_name.get(name).cloned() {
            update(&mut tenant);
            self.put(tenant);
        }
    }

    /// Returns the children of `parent`, or the top-level tenants for `None`.
    pub fn children(&self, parent: Option<&TenantName>) -> impl Iterator<Item = &Tenant> {
        self.children
            .get(&parent.cloned())
            .into_iter()
            .flatten()
            .filter_map(|children| self.by_name.get(children))
    }

    pub fn descendants(&self, tenant: &TenantName) -> BTreeSet<TenantName> {
        let mut found = BTreeSet::new();
        let mut parents = vec![tenant.clone()];
        while let Some(parent) = parents.pop() {
            let children = self.children(Some(&parent)).map(|children| &children.name);
            let new: Vec<_> = children
                .filter(|name| found.insert((*name).clone()))
                .collect();
            parents.extend(new.into_iter().cloned());
        }
        found
    }

    pub fn has_quotas<'a>(&self, dimension: impl Into<QuotaDimension<'a>>) -> bool {
        let dimension = dimension.into();
        match dimension.model {
            None => self.quota_count.contains_key(dimension.pool),
            Some(model) => self.model_counts(dimension.pool, model).is_some(),
        }
    }

    pub fn has_lend_limits<'a>(&self, dimension: impl Into<QuotaDimension<'a>>) -> bool {
        let dimension = dimension.into();
        match dimension.model {
            None => self.lend_limit_count.contains_key(dimension.pool),
            Some(model) => self
                .model_counts(dimension.pool, model)
                .is_some_and(|entry| entry.lend_limit_count > 0),
        }
    }

    pub fn has_model_quotas(&self, pool: &PoolName) -> bool {
        self.models.contains_key(pool)
    }

    pub fn pools_with_model_quotas(&self) -> impl Iterator<Item = &PoolName> {
        self.models.keys()
    }

    pub fn models_with_quotas(&self, pool: &PoolName) -> impl Iterator<Item = &str> {
        self.models
            .get(pool)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .map(String::as_str)
    }

    pub fn has_usage_limits(&self, pool: &PoolName) -> bool {
        self.usage_limit_count.contains_key(pool)
    }

    /// Returns the usage limits that are set on the tenant itself.
    pub fn own_usage_limits(&self, tenant: &TenantName, pool: &PoolName) -> UsageLimits {
        let limits = self
            .get(tenant)
            .and_then(|tenant| tenant.usage_limits.get(pool));
        limits.copied().unwrap_or_default()
    }

    /// Returns the lowest per-user limit of a tenant and its ancestors.
    pub fn per_user_limit_milli(&self, tenant: &TenantName, pool: &PoolName) -> Option<u64> {
        tenant_and_ancestors(self, tenant)
            .filter_map(|tenant| tenant.usage_limits.get(pool)?.per_user_gpu_milli)
            .min()
    }

    /// Whether the tenant or an ancestor has turned on fair share among users.
    pub fn has_user_fair_share(&self, tenant: &TenantName, pool: &PoolName) -> bool {
        tenant_and_ancestors(self, tenant)
            .filter_map(|tenant| tenant.usage_limits.get(pool))
            .any(|limits| limits.user_fair_share)
    }

    /// Returns a tenant and its ancestors, up to the highest that has usage limits in the pool.
    pub fn limited_path(&self, tenant: &TenantName, pool: &PoolName) -> Vec<&TenantName> {
        if !self.has_usage_limits(pool) {
            return Vec::new();
        }

        let path: Vec<&Tenant> = tenant_and_ancestors(self, tenant).collect();
        let highest = path
            .iter()
            .rposition(|tenant| tenant.usage_limits.contains_key(pool));
        let length = highest.map_or(0, |index| index + 1);
        path.into_iter()
            .take(length)
            .map(|tenant| &tenant.name)
            .collect()
    }

    /// Returns the nearest usage limit that a run would exceed. None applies to a production replica's replacement.
    pub fn exceeded_usage_limit(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        spec: &WorkloadSpec,
        used: impl Fn(&TenantName) -> Usage,
    ) -> Option<ExceededLimit> {
        if !self.has_usage_limits(pool) || spec.is_replacement() {
            return None;
        }
        tenant_and_ancestors(self, tenant).find_map(|tenant| {
            let limits = tenant.usage_limits.get(pool)?;
            Some(ExceededLimit {
                excess: limits.excess(used(&tenant.name), Usage::of(spec))?,
                owner: LimitOwner::Tenant(tenant.name.clone(), pool.clone()),
                person: None,
            })
        })
    }

    fn model_counts(&self, pool: &PoolName, model: &str) -> Option<&QuotaCounts> {
        self.models.get(pool)?.get(model)
    }

    fn update_indexes(&mut self, tenant: &Tenant, is_added: bool) {
        let children = self.children.entry(tenant.parent.clone()).or_default();
        if is_added {
            children.insert(tenant.name.clone());
        } else {
            children.remove(&tenant.name);
        }
        if children.is_empty() {
            self.children.remove(&tenant.parent);
        }
        for (pool, quota) in &tenant.quotas {
            count(&mut self.quota_count, pool, is_added);
            if quota.lend_milli.is_some() {
                count(&mut self.lend_limit_count, pool, is_added);
            }
        }
        for pool in tenant.usage_limits.keys() {
            count(&mut self.usage_limit_count, pool, is_added);
        }
        for (pool, models) in &tenant.model_quotas {
            for (model, quota) in models {
                self.update_model_index(pool, model, quota, is_added);
            }
        }
    }

    fn update_model_index(&mut self, pool: &PoolName, model: &str, quota: &Quota, is_added: bool) {
        let models = self.models.entry(pool.clone()).or_default();
        let entry = models.entry(model.to_owned()).or_default();
        let step = |count: usize| {
            if is_added {
                count + 1
            } else {
                count.saturating_sub(1)
            }
        };
        entry.quota_count = step(entry.quota_count);
        if quota.lend_milli.is_some() {
            entry.lend_limit_count = step(entry.lend_limit_count);
        }
        if entry.quota_count == 0 {
            models.remove(model);
        }
        if models.is_empty() {
            self.models.remove(pool);
        }
    }
}

fn count(counts: &mut BTreeMap<PoolName, usize>, pool: &PoolName, is_added: bool) {
    let entry = counts.entry(pool.clone()).or_default();
    *entry = if is_added {
        *entry + 1
    } else {
        entry.saturating_sub(1)
    };
    if *entry == 0 {
        counts.remove(pool);
    }
}

impl Deref for TenantTree {
    type Target = BTreeMap<TenantName, Tenant>;

    fn deref(&self) -> &Self::Target {
        &self.by_name
    }
}

impl<'a> IntoIterator for &'a TenantTree {
    type Item = (&'a TenantName, &'a Tenant);
    type IntoIter = std::collections::btree_map::Iter<'a, TenantName, Tenant>;

    fn into_iter(self) -> Self::IntoIter {
        self.by_name.iter()
    }
}

impl FromIterator<Tenant> for TenantTree {
    fn from_iter<I: IntoIterator<Item = Tenant>>(tenants: I) -> Self {
        let mut tree = Self::default();
        for tenant in tenants {
            tree.put(tenant);
        }
        tree
    }
}

/// Serializes only the map. The indexes are rebuilt on load.
impl Serialize for TenantTree {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.by_name.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for TenantTree {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let by_name = BTreeMap::<TenantName, Tenant>::deserialize(deserializer)?;
        Ok(by_name.into_values().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_and_quota_lookups_stay_correct_after_tenant_is_added_or_moved() {
        let name = |text: &str| TenantName::new(text).expect("the name is valid");
        let pool = PoolName::default_pool();
        let mut tree: TenantTree = ["company", "nlp", "vision"]
            .iter()
            .map(|text| Tenant::new(name(text), 0))
            .collect();
        assert!(!tree.has_quotas(&pool) && tree.children(None).count() == 3);
        tree.update(&name("nlp"), |tenant| {
            tenant.parent = Some(name("company"));
            tenant.quotas.insert(
                pool.clone(),
                Quota {
                    quota_milli: 4_000,
                    limit_milli: None,
                    lend_milli: Some(0),
                },
            );
        });
        let children: Vec<&str> = tree
            .children(Some(&name("company")))
            .map(|tenant| tenant.name.as_str())
            .collect();
        assert_eq!(children, ["nlp"]);
        tree.put(Tenant {
            parent: Some(name("nlp")),
            ..Tenant::new(name("speech"), 0)
        });
        let all: Vec<_> = tree.descendants(&name("company")).into_iter().collect();
        assert_eq!(all, [name("nlp"), name("speech")]);
        assert!(tree.has_quotas(&pool) && tree.has_lend_limits(&pool));
        tree.update(&name("nlp"), |tenant| {
            tenant.parent = Some(name("vision"));
            tenant.quotas.clear();
        });
        assert!(!tree.has_quotas(&pool) && !tree.has_lend_limits(&pool));
        assert_eq!(tree.children(Some(&name("company"))).count(), 0);
        let dimension = QuotaDimension::for_model(&pool, "A100-80G");
        tree.update(&name("nlp"), |tenant| {
            let quota = Quota {
                quota_milli: 4_000,
                limit_milli: None,
                lend_milli: Some(0),
            };
            tenant.set_quota(dimension, Some(quota));
        });
        assert!(tree.has_quotas(dimension) && tree.has_lend_limits(dimension));
        assert!(!tree.has_quotas(&pool) && tree.has_model_quotas(&pool));
        assert!(!tree.has_quotas(QuotaDimension::for_model(&pool, "T4-16G")));
        let bytes = rmp_serde::to_vec_named(&tree).expect("a map encodes");
        assert_eq!(
            rmp_serde::from_slice::<TenantTree>(&bytes).ok(),
            Some(tree.clone())
        );
        tree.update(&name("nlp"), |tenant| tenant.set_quota(dimension, None));
        assert!(!tree.has_quotas(dimension) && !tree.has_model_quotas(&pool));
    }
}
