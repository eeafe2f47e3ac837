//! GPU use per tenant and device model.

use platform_spec::{PoolName, TenantName};
use std::collections::BTreeMap;

/// What is counted of each model, in the pools where that matters.
#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct ModelUse {
    pub(super) used: ModelCounts,
    /// Of that, what is told to stop.
    pub(super) stopping: ModelCounts,
}

/// Thousandths of devices by pool, model and tenant, what those below it hold included.
pub(super) type ModelCounts = BTreeMap<PoolName, BTreeMap<String, BTreeMap<TenantName, u64>>>;
