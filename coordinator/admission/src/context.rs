//! Gathers the settings and hardware that admission control reads when it accepts or rejects a run or release.

use crate::hardware::NodeShapes;
use crate::quotas::{Tenant, TenantTree};
use platform_spec::provisioning::Provisioning;
use platform_spec::volumes::Volume;
use platform_spec::{Policy, Pool, PoolName, Role};
use std::collections::BTreeMap;

/// The parts of the cluster state that admission rules read.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionContext<'a> {
    /// The cluster's feature level. A new rule applies only from the level that adds it.
    pub rules: u32,
    pub policy: &'a Policy,
    pub pools: &'a BTreeMap<PoolName, Pool>,
    /// For each pool that has nodes, the number of nodes with each hardware configuration.
    pub shapes: &'a BTreeMap<PoolName, NodeShapes>,
    pub volumes: &'a BTreeMap<String, Volume>,
    pub tenants: &'a TenantTree,
    pub tenant: &'a Tenant,
    /// Submitter's role. `None` when rechecking a run that was already admitted, or if the Raft log entry has no role.
    pub role: Option<Role>,
}

impl AdmissionContext<'_> {
    pub fn with_role(self, role: Option<Role>) -> Self {
        Self { role, ..self }
    }

    pub(crate) fn provisioning(&self, pool: &PoolName) -> Option<&Provisioning> {
        self.pools.get(pool)?.provisioning.as_ref()
    }

    /// Returns the provisioned pool that has all of the cluster's nodes, if there is one. It replaces the default pool.
    pub fn only_provisioned_pool(&self) -> Option<PoolName> {
        let (pool, _) = self.shapes.first_key_value()?;
        (self.shapes.len() == 1 && self.provisioning(pool).is_some()).then(|| pool.clone())
    }
}
