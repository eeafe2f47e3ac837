//! Counts what is in use of GPU-model quotas and of usage limits.

use coordinator_admission::quotas::Usage;
use platform_spec::{PoolName, TenantName, UserName};
use std::collections::BTreeMap;

/// Usage per GPU model, in pools that have quotas per GPU model.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ModelUse {
    pub(super) used: ModelCounts,
    /// The part of `used` held by stopping runs.
    pub(super) stopping: ModelCounts,
}

/// Milli-GPUs by pool, GPU model and tenant. A tenant's count includes its descendants.
pub(super) type ModelCounts = BTreeMap<PoolName, BTreeMap<String, BTreeMap<TenantName, u64>>>;

/// What counts towards usage limits. Tenants and tokens to which no limit applies are left out.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct LimitedUse {
    pub(super) tenants: BTreeMap<PoolName, BTreeMap<TenantName, TenantUse>>,
    /// Milli-GPUs in all pools, by token id.
    pub(super) tokens: BTreeMap<String, u64>,
}

/// What a tenant and its descendants use in one pool.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct TenantUse {
    user_gpu_milli: BTreeMap<UserName, u64>,
    cpu_milli: u64,
    memory_mib: u64,
}

impl TenantUse {
    /// Returns the tenant's CPUs and memory, and the GPUs of `person`.
    pub fn usage(&self, person: Option<&UserName>) -> Usage {
        let user_gpu_milli = person.and_then(|person| self.user_gpu_milli.get(person));
        Usage {
            user_gpu_milli: user_gpu_milli.copied().unwrap_or(0),
            cpu_milli: self.cpu_milli,
            memory_mib: self.memory_mib,
        }
    }

    pub fn count(&mut self, person: &UserName, usage: Usage, is_added: bool) {
        adjust(&mut self.cpu_milli, usage.cpu_milli, is_added);
        adjust(&mut self.memory_mib, usage.memory_mib, is_added);
        if usage.user_gpu_milli > 0 {
            update_entry(&mut self.user_gpu_milli, person, |used| {
                adjust(used, usage.user_gpu_milli, is_added)
            });
        }
    }
}

pub(super) fn adjust(count: &mut u64, amount: u64, is_added: bool) {
    *count = if is_added {
        count.saturating_add(amount)
    } else {
        count.saturating_sub(amount)
    };
}

/// Changes a map's entry. Empty entries are removed, so that the map equals a rebuilt one.
pub(super) fn update_entry<K: Ord + Clone, V: Default + PartialEq>(
    map: &mut BTreeMap<K, V>,
    key: &K,
    change: impl FnOnce(&mut V),
) {
    let value = map.entry(key.clone()).or_default();
    change(value);
    if *value == V::default() {
        map.remove(key);
    }
}
