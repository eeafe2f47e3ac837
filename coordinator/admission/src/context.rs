//! The settings and hardware that admission reads.

use crate::hardware::NodeShapes;
use crate::quotas::{Tenant, TenantTree};
use platform_spec::{Policy, Pool, PoolName, Role};
use std::collections::BTreeMap;

/// What admission may look at: the parts of the state that rules speak of.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionContext<'a> {
    /// Policy in force.
    pub policy: &'a Policy,
    /// Pools.
    pub pools: &'a BTreeMap<PoolName, Pool>,
    /// Makes of nodes in each pool that has any.
    pub shapes: &'a BTreeMap<PoolName, NodeShapes>,
    /// Every tenant.
    pub tenants: &'a TenantTree,
    /// Tenant to be charged.
    pub tenant: &'a Tenant,
    /// Role of who asks; absent where a spec that was admitted is looked at again, and where an entry
    /// of the log does not say.
    pub role: Option<Role>,
}

impl AdmissionContext<'_> {
    /// The same, asked by somebody of this role.
    pub fn with_role(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }
}
