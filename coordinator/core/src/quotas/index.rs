//! Counts how many GPUs of each device model each tenant is using.

use platform_spec::{PoolName, TenantName};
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
