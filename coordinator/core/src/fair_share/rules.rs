//! Each tenant's moving average of GPU use per pool, updated only when the tenant's allocation changes.
//!
//! The averages are stored in snapshots, because they cannot be derived from active runs. A missing entry means 0.

use super::types::{RecentUse, RecentUseByPool};
use crate::state::State;
use coordinator_admission::quotas::tenant_and_ancestors;
use platform_spec::{PoolName, TenantName};

/// Rounding error allowed when comparing a tenant's average GPU use with the sum of its children's averages.
const ROUNDING_MILLI: u64 = 1;

impl State {
    /// Returns the exponentially weighted average use of a tenant and its descendants in a pool, in milli-GPUs. Returns
    /// 0 if the policy's half-life is 0.
    pub fn recent_milli(&self, tenant: &TenantName, pool: &PoolName) -> u64 {
        self.recent_use(tenant, pool).milli()
    }

    fn recent_use(&self, tenant: &TenantName, pool: &PoolName) -> RecentUse {
        let before = self
            .recent
            .get(pool)
            .and_then(|by_tenant| by_tenant.get(tenant));
        match before {
            None => RecentUse::zero(self.time_us),
            Some(before) => before.at(
                self.time_us,
                self.used_milli(tenant, pool),
                self.half_life_us(),
            ),
        }
    }

    fn half_life_us(&self) -> u64 {
        self.policy.fair_share_half_life_ms.saturating_mul(1000)
    }

    /// Brings the average GPU use of a tenant and its ancestors up to date. Call before the tenant's allocation
    /// changes.
    pub(crate) fn update_recent_use(&mut self, tenant: &TenantName, pool: &PoolName) {
        if self.policy.fair_share_half_life_ms == 0 {
            return;
        }
        let updated: Vec<(TenantName, RecentUse)> = tenant_and_ancestors(&self.tenants, tenant)
            .map(|ancestor| (ancestor.name.clone(), self.recent_use(&ancestor.name, pool)))
            .collect();
        match self.recent.get_mut(pool) {
            Some(by_tenant) => by_tenant.extend(updated),
            None => drop(
                self.recent
                    .insert(pool.clone(), updated.into_iter().collect()),
            ),
        }
    }

    /// Brings all averages up to date before the half-life changes, so that the change is not retroactive. A half-life
    /// of 0 clears the averages, and they restart from zero when a half-life is set again.
    pub(crate) fn change_half_life(&mut self, half_life_ms: u64) {
        match (self.policy.fair_share_half_life_ms, half_life_ms) {
            (before, after) if before == after => {}
            (_, 0) => self.recent.clear(),
            (0, _) => {
                for (tenant, pools) in &self.derived.used_milli {
                    for pool in pools.keys() {
                        let by_tenant = self.recent.entry(pool.clone()).or_default();
                        by_tenant.insert(tenant.clone(), RecentUse::zero(self.time_us));
                    }
                }
            }
            _ => self.update_all_recent_use(),
        }
    }

    fn update_all_recent_use(&mut self) {
        let mut updated = RecentUseByPool::new();
        for (pool, by_tenant) in &self.recent {
            let now = by_tenant
                .keys()
                .map(|tenant| (tenant.clone(), self.recent_use(tenant, pool)))
                .collect();
            updated.insert(pool.clone(), now);
        }
        self.recent = updated;
    }

    /// Moves a tenant's average GPU use from its old ancestors to its new ancestors. Call before changing its parent.
    pub(crate) fn reparent_recent_use(
        &mut self,
        tenant: &TenantName,
        new_parent: Option<&TenantName>,
    ) {
        self.update_all_recent_use();
        let names = |from: &TenantName| -> Vec<TenantName> {
            tenant_and_ancestors(&self.tenants, from)
                .map(|ancestor| ancestor.name.clone())
                .collect()
        };
        let old_ancestors: Vec<TenantName> = names(tenant).into_iter().skip(1).collect();
        let new_ancestors = new_parent.map(names).unwrap_or_default();
        let time_us = self.time_us;
        for by_tenant in self.recent.values_mut() {
            let Some(moved) = by_tenant.get(tenant).copied() else {
                continue;
            };
            for name in &old_ancestors {
                if let Some(ancestor) = by_tenant.get_mut(name) {
                    *ancestor = ancestor.minus(moved);
                }
            }
            for name in &new_ancestors {
                let ancestor = by_tenant.entry(name.clone());
                let ancestor = ancestor.or_insert_with(|| RecentUse::zero(time_us));
                *ancestor = ancestor.plus(moved);
            }
        }
    }

    /// Checks each tenant's average GPU use: the tenant must exist, the last update must not be in the future, and the
    /// average must be at least the sum of the child tenants' averages.
    pub(crate) fn check_recent_use_invariants(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (pool, by_tenant) in &self.recent {
            for (name, recent) in by_tenant {
                let below: u64 = self
                    .tenants
                    .children(Some(name))
                    .map(|below| self.recent_milli(&below.name, pool))
                    .sum();
                let own = self.recent_milli(name, pool);
                if below > own.saturating_add(by_tenant.len() as u64 * ROUNDING_MILLI)
                    || recent.at_us() > self.time_us
                    || !self.tenants.contains_key(name)
                {
                    violations.push(format!(
                        "{name} in {pool}: recent use is {own} at {}, and its children total {below}",
                        recent.at_us()
                    ));
                }
            }
        }
        violations
    }
}
