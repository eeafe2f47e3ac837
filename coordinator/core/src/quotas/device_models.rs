//! Usage tracking and quota checks for pools that have separate quotas per GPU model.
//!
//! Usage is counted under the model name stored in each grant, so it stays correct if a device's model is renamed.

use super::index::ModelCounts;
use crate::runs::{DeviceGrant, Run};
use crate::state::State;
use coordinator_admission::quotas::{self, Quota, QuotaDimension, Surplus};
use platform_spec::{PoolName, RankDemand, TenantName, WorkloadSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Sums the grants' milli-GPUs per device model.
pub(crate) fn by_model<'a>(
    grants: impl IntoIterator<Item = &'a DeviceGrant>,
) -> BTreeMap<String, u64> {
    let mut models: BTreeMap<String, u64> = BTreeMap::new();
    for grant in grants {
        *models.entry(grant.model.clone()).or_default() += u64::from(grant.share_milli);
    }
    models
}

fn find(counts: &ModelCounts, pool: &PoolName, model: &str, tenant: &TenantName) -> u64 {
    let models = counts.get(pool);
    models
        .and_then(|models| models.get(model)?.get(tenant))
        .copied()
        .unwrap_or(0)
}

fn adjust_counts(
    counts: &mut ModelCounts,
    tenants: &[TenantName],
    pool: &PoolName,
    grants: &BTreeMap<String, u64>,
    is_added: bool,
) {
    let models = counts.entry(pool.clone()).or_default();
    for (model, milli) in grants {
        let by_tenant = models.entry(model.clone()).or_default();
        for tenant in tenants {
            let counted = by_tenant.entry(tenant.clone()).or_default();
            *counted = if is_added {
                counted.saturating_add(*milli)
            } else {
                counted.saturating_sub(*milli)
            };
        }
        by_tenant.retain(|_, counted| *counted > 0);
        if by_tenant.is_empty() {
            models.remove(model);
        }
    }
    if models.is_empty() {
        counts.remove(pool);
    }
}

impl State {
    /// Returns the milli-GPUs that a tenant and its descendants use in a dimension (a pool, or one GPU model in it).
    pub fn used_on<'m>(
        &self,
        tenant: &TenantName,
        dimension: impl Into<QuotaDimension<'m>>,
    ) -> u64 {
        let dimension = dimension.into();
        match dimension.model {
            None => self.used_milli(tenant, dimension.pool),
            Some(model) => find(&self.derived.model_use.used, dimension.pool, model, tenant),
        }
    }

    /// Returns the part of [`Self::used_on`] held by stopping runs.
    pub fn stopping_on<'m>(
        &self,
        tenant: &TenantName,
        dimension: impl Into<QuotaDimension<'m>>,
    ) -> u64 {
        let dimension = dimension.into();
        match dimension.model {
            None => self.stopping_milli(tenant, dimension.pool),
            Some(model) => find(
                &self.derived.model_use.stopping,
                dimension.pool,
                model,
                tenant,
            ),
        }
    }

    /// Returns the unallocated milli-GPUs on ready nodes, for a pool or one GPU model in it.
    pub fn idle_on<'m>(&self, dimension: impl Into<QuotaDimension<'m>>) -> u64 {
        let dimension = dimension.into();
        match dimension.model {
            None => self.idle_milli(dimension.pool),
            Some(model) => self.derived.capacity.idle_of_model(dimension.pool, model),
        }
    }

    /// Returns the total milli-GPUs of a pool or one GPU model in it, including those on unavailable nodes.
    pub fn capacity_on<'m>(&self, dimension: impl Into<QuotaDimension<'m>>) -> u64 {
        let dimension = dimension.into();
        let Some(model) = dimension.model else {
            return self.capacity_milli(dimension.pool);
        };
        self.node_types()
            .get(dimension.pool)
            .into_iter()
            .flatten()
            .map(|(node_type, count)| {
                let devices = node_type
                    .devices
                    .iter()
                    .filter(|device| device.model == model);
                devices.count() as u64 * 1000 * u64::from(*count)
            })
            .sum()
    }

    pub fn models_of(&self, pool: &PoolName) -> BTreeSet<&str> {
        self.node_types()
            .get(pool)
            .into_iter()
            .flat_map(BTreeMap::keys)
            .flat_map(|node_type| &node_type.devices)
            .map(|device| device.model.as_str())
            .collect()
    }

    /// Returns a rank's resource demand, split into one alternative per GPU model if the pool has quotas per GPU model.
    pub fn demand_variants(&self, spec: &WorkloadSpec) -> Vec<RankDemand> {
        let Some(pool) = &spec.pool else {
            return vec![self.policy.demand(spec)];
        };
        let demand = self.demand_in(pool, spec);
        if demand.devices > 0 && self.tenants.has_model_quotas(pool) {
            demands_per_model(&self.models_of(pool), demand)
        } else {
            vec![demand]
        }
    }

    /// Returns the quota scopes that a demand counts against: its pool, then its GPU model if that model has quotas.
    pub fn dimensions<'a>(
        &self,
        pool: &'a PoolName,
        demand: &'a RankDemand,
    ) -> impl Iterator<Item = QuotaDimension<'a>> + use<'a> {
        let of_model = demand
            .only_model
            .as_deref()
            .map(|model| QuotaDimension::for_model(pool, model))
            .filter(|dimension| self.tenants.has_quotas(*dimension));
        std::iter::once(QuotaDimension::from(pool)).chain(of_model)
    }

    /// Checks the grants against the quotas per GPU model, and returns the borrowed milli-GPUs.
    pub(crate) fn check_model_quotas(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        spec: &WorkloadSpec,
        grants: &BTreeMap<String, u64>,
    ) -> Result<u64, String> {
        let mut models = grants.iter();
        let (Some((model, requested_milli)), other) = (models.next(), models.next()) else {
            return Ok(0);
        };
        if let Some((other, _)) = other {
            return Err(format!(
                "the plan mixes {model} and {other} devices, but pool {pool} has per-model quotas"
            ));
        }
        let dimension = QuotaDimension::for_model(pool, model);
        if self.tenants.has_quotas(dimension) {
            self.check_quota_dimension(tenant, dimension, spec, *requested_milli)
        } else {
            Ok(0)
        }
    }

    /// Sets or removes a quota. Reindexes if the pool gains its first GPU model quota or loses its last.
    pub(super) fn store_quota(
        &mut self,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
        quota: Option<Quota>,
    ) {
        let had_model_quotas = self.tenants.has_model_quotas(dimension.pool);
        self.tenants
            .update(tenant, |tenant| tenant.set_quota(dimension, quota));
        if self.tenants.has_model_quotas(dimension.pool) != had_model_quotas {
            self.reindex();
        }
    }

    /// Adds the grants to, or subtracts them from, the usage per GPU model of a tenant and its ancestors.
    pub(crate) fn count_models<'a>(
        &mut self,
        tenant: &TenantName,
        pool: &PoolName,
        grants: impl IntoIterator<Item = &'a DeviceGrant>,
        is_added: bool,
    ) {
        if let Some((tenants, grants)) = self.model_use_delta(tenant, pool, grants) {
            adjust_counts(
                &mut self.derived.model_use.used,
                &tenants,
                pool,
                &grants,
                is_added,
            );
        }
    }

    /// Like [`Self::count_models`], for the usage of stopping runs.
    pub(crate) fn count_models_stopping<'a>(
        &mut self,
        tenant: &TenantName,
        pool: &PoolName,
        grants: impl IntoIterator<Item = &'a DeviceGrant>,
        is_added: bool,
    ) {
        if let Some((tenants, grants)) = self.model_use_delta(tenant, pool, grants) {
            adjust_counts(
                &mut self.derived.model_use.stopping,
                &tenants,
                pool,
                &grants,
                is_added,
            );
        }
    }

    /// Returns the tenant and its ancestors, and the milli-GPUs per GPU model. `None` if no GPU model has a quota.
    fn model_use_delta<'a>(
        &self,
        tenant: &TenantName,
        pool: &PoolName,
        grants: impl IntoIterator<Item = &'a DeviceGrant>,
    ) -> Option<(Vec<TenantName>, BTreeMap<String, u64>)> {
        self.tenants
            .has_model_quotas(pool)
            .then(|| (self.tenant_with_ancestors(tenant), by_model(grants)))
    }

    /// Whether a queued run with this demand may reclaim quota from `borrower`.
    pub fn can_reclaim_from(
        &self,
        preemptor: &Run,
        demand: &RankDemand,
        borrower: &TenantName,
    ) -> bool {
        self.can_reclaim_with(preemptor, demand, (borrower, true), |_, _| 0, |_, _| 0)
    }

    /// Returns the GPU use of a tenant and its descendants, plus the GPUs reserved for their queued preempting runs.
    fn committed_on(
        &self,
        name: &TenantName,
        dimension: QuotaDimension<'_>,
        reserved_milli: u64,
    ) -> u64 {
        self.used_on(name, dimension).saturating_add(reserved_milli)
    }

    /// Returns a tenant's usage, excluding runs that are stopping or that the plan will preempt.
    fn remaining_on(
        &self,
        name: &TenantName,
        dimension: QuotaDimension<'_>,
        freed_milli: u64,
    ) -> u64 {
        self.used_on(name, dimension)
            .saturating_sub(self.stopping_on(name, dimension))
            .saturating_sub(freed_milli)
    }

    /// Returns how much the preempting run may take from `borrower`: the minimum over all quotas that apply. Under a
    /// GPU model's quota, nothing can be taken unless the run to be stopped uses that model (`holds_model`).
    pub fn spare_for(
        &self,
        preemptor: &Run,
        demand: &RankDemand,
        (borrower, holds_model): (&TenantName, bool),
        freed_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
        reserved_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
    ) -> Surplus {
        let spare_on = |dimension: QuotaDimension<'_>| {
            if dimension.model.is_some() && !holds_model {
                return Surplus::default();
            }
            quotas::surplus(
                &self.tenants,
                dimension,
                (&preemptor.tenant, preemptor.spec.gpu_milli()),
                borrower,
                |name| self.committed_on(name, dimension, reserved_milli(dimension, name)),
                |name| self.remaining_on(name, dimension, freed_milli(dimension, name)),
            )
        };
        let dimensions = preemptor
            .spec
            .pool
            .iter()
            .flat_map(|pool| self.dimensions(pool, demand));
        let min = dimensions.map(spare_on).reduce(|one, other| Surplus {
            borrowed_milli: one.borrowed_milli.min(other.borrowed_milli),
            above_share_milli: one.above_share_milli.min(other.above_share_milli),
        });
        min.unwrap_or_default()
    }

    /// Whether the preempting run may reclaim one quota from `borrower` without exceeding its other quotas. A GPU
    /// model's quota can be reclaimed only if the run to be stopped uses that model (`holds_model`).
    pub fn can_reclaim_with(
        &self,
        preemptor: &Run,
        demand: &RankDemand,
        (borrower, holds_model): (&TenantName, bool),
        freed_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
        reserved_milli: impl Fn(QuotaDimension<'_>, &TenantName) -> u64,
    ) -> bool {
        let Some(pool) = &preemptor.spec.pool else {
            return false;
        };
        let dimensions: Vec<QuotaDimension<'_>> = self.dimensions(pool, demand).collect();
        let (owner, requested_milli) = (&preemptor.tenant, preemptor.spec.gpu_milli());
        let has_first_call = preemptor.spec.has_first_call();
        let committed = |dimension: QuotaDimension<'_>, name: &TenantName| {
            // The run's quota is already set aside, whatever else its tenant runs.
            if has_first_call {
                return 0;
            }
            self.committed_on(name, dimension, reserved_milli(dimension, name))
        };
        let remaining = |dimension: QuotaDimension<'_>, name: &TenantName| {
            self.remaining_on(name, dimension, freed_milli(dimension, name))
        };
        let holds_first_call = |by: &QuotaDimension<'_>| {
            (by.model.is_none() || holds_model)
                && self.uses_quota_of(borrower, owner, *by, |name| remaining(*by, name))
        };
        if has_first_call && dimensions.iter().any(holds_first_call) {
            return true;
        }

        dimensions.iter().any(|by| {
            (by.model.is_none() || holds_model)
                && quotas::may_reclaim(
                    &self.tenants,
                    *by,
                    owner,
                    requested_milli,
                    borrower,
                    |name| committed(*by, name),
                    |name| remaining(*by, name),
                )
                && dimensions.iter().filter(|other| *other != by).all(|other| {
                    quotas::is_within_quota_after_reclaim(
                        &self.tenants,
                        *other,
                        owner,
                        requested_milli,
                        borrower,
                        |name| committed(*other, name),
                    )
                })
        })
    }
}

/// Splits a demand into one per acceptable GPU model. If no model is acceptable, returns the demand unchanged.
pub fn demands_per_model(models: &BTreeSet<&str>, demand: RankDemand) -> Vec<RankDemand> {
    let demand_variants: Vec<RankDemand> = models
        .iter()
        .filter(|model| demand.accepts(model))
        .map(|model| demand.restricted_to_model(model))
        .collect();
    if demand_variants.is_empty() {
        vec![demand]
    } else {
        demand_variants
    }
}
