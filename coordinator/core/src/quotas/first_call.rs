//! Production has first call on its tenant's quota: only runs that cannot be preempted count against it.
//!
//! With a quota of 4 and a sweep on 4 GPUs, a replica still starts. One GPU of the sweep then counts as borrowed, or is
//! preempted if none is idle. Non-preemptible runs never exceed the quota, so what is borrowed can be taken back (I9).

use crate::runs::{Run, RunPhase};
use crate::state::State;
use coordinator_admission::quotas::{self, QuotaDimension, QuotaStatus, tenant_and_ancestors};
use platform_spec::{PoolName, TenantName, WorkloadSpec};
use std::collections::BTreeMap;

/// The quota that non-preemptible runs use.
pub struct CommittedQuota<'a> {
    state: &'a State,
    /// Milli-GPUs by pool, GPU model and tenant. A tenant's count includes its descendants.
    used_milli: BTreeMap<(&'a PoolName, Option<&'a str>, &'a TenantName), u64>,
}

impl<'a> CommittedQuota<'a> {
    /// Counts the active runs, except those for which `is_gone` holds.
    pub fn without(state: &'a State, is_gone: impl Fn(&Run) -> bool) -> Self {
        let mut committed = Self {
            state,
            used_milli: BTreeMap::new(),
        };

        let runs = state
            .derived
            .non_preemptible
            .iter()
            .filter_map(|id| state.runs.get(id));
        for run in runs.filter(|run| !is_gone(run)) {
            let Some(pool) = run.last_pool() else {
                continue;
            };
            for grant in run.live_ranks().flat_map(|rank| &rank.devices) {
                committed.add(
                    &run.tenant,
                    pool,
                    Some(&grant.model),
                    grant.share_milli.into(),
                );
            }
        }
        committed
    }

    /// Adds `count` runs like this one if they fit their tenant's quotas. Returns whether they do.
    pub fn try_add(&mut self, run: &'a Run, count: u32) -> bool {
        let Some(pool) = &run.spec.pool else {
            return false;
        };
        let milli = run.spec.gpu_milli().saturating_mul(count.into());
        if !self.fits(&run.tenant, pool.into(), milli) {
            return false;
        }

        let mut model = None;
        if milli > 0 && self.state.tenants.has_model_quotas(pool) {
            let fits = |model: &&str| {
                self.fits(&run.tenant, QuotaDimension::for_model(pool, model), milli)
            };
            model = self.possible_models(run, pool).into_iter().find(fits);
            if model.is_none() {
                return false;
            }
        }

        self.add(&run.tenant, pool, model, milli);
        true
    }

    fn possible_models(&self, run: &'a Run, pool: &PoolName) -> Vec<&'a str> {
        if run.phase == RunPhase::Active {
            let grants = run.live_ranks().flat_map(|rank| &rank.devices);
            return grants.map(|grant| grant.model.as_str()).collect();
        }

        let demand = run.spec.demand();
        self.state
            .models_of(pool)
            .into_iter()
            .filter(|model| demand.accepts(model))
            .collect()
    }

    fn fits(&self, tenant: &TenantName, dimension: QuotaDimension<'_>, milli: u64) -> bool {
        let used = |name: &TenantName| {
            self.used_milli
                .get(&(dimension.pool, dimension.model, name))
                .copied()
                .unwrap_or(0)
        };
        quotas::quota_status(&self.state.tenants, dimension, tenant, milli, used)
            == QuotaStatus::Guaranteed
    }

    fn add(&mut self, tenant: &TenantName, pool: &'a PoolName, model: Option<&'a str>, milli: u64) {
        for ancestor in tenant_and_ancestors(&self.state.tenants, tenant) {
            *self
                .used_milli
                .entry((pool, None, &ancestor.name))
                .or_default() += milli;
            if model.is_some() {
                *self
                    .used_milli
                    .entry((pool, model, &ancestor.name))
                    .or_default() += milli;
            }
        }
    }
}

impl State {
    /// Returns the queued production runs for which quota is set aside.
    pub fn first_calls(&self) -> impl Iterator<Item = &Run> {
        self.derived
            .first_calls
            .iter()
            .filter_map(|id| self.runs.get(id))
    }

    /// Returns the quota status that starting a run would give its tenant. A run that production could not preempt must
    /// leave the quota that is set aside for waiting replicas.
    pub fn quota_status(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
        dimension: QuotaDimension<'_>,
        used_milli: impl Fn(&TenantName) -> u64,
    ) -> QuotaStatus {
        let could_block_production = !spec.preemptible && !spec.has_first_call();
        quotas::quota_status(&self.tenants, dimension, tenant, spec.gpu_milli(), |name| {
            let set_aside = if could_block_production {
                self.set_aside_milli(name, dimension)
            } else {
                0
            };
            used_milli(name).saturating_add(set_aside)
        })
    }

    /// Returns the quota of a tenant and its descendants that is set aside for waiting production runs.
    pub fn set_aside_milli(&self, tenant: &TenantName, dimension: QuotaDimension<'_>) -> u64 {
        self.first_calls()
            .filter(|run| run.spec.pool.as_ref() == Some(dimension.pool))
            .filter(|run| {
                dimension
                    .model
                    .is_none_or(|model| run.spec.demand().accepts(model))
            })
            .filter(|run| self.is_in_subtree(&run.tenant, tenant))
            .map(|run| run.spec.gpu_milli())
            .sum()
    }

    /// Whether a run may start although its tenant then uses more than its quota.
    pub fn may_exceed_quota(
        &self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
        dimension: QuotaDimension<'_>,
    ) -> bool {
        if !spec.has_first_call() {
            return spec.preemptible;
        }
        // Quota is set aside for one of the GPU models that the run accepts, but not necessarily for this one.
        dimension.model.is_none()
            || CommittedQuota::without(self, |_| false).fits(tenant, dimension, spec.gpu_milli())
    }

    /// Whether `other` uses the quota that `tenant` draws on, without a guarantee of its own for that use.
    pub(super) fn uses_quota_of(
        &self,
        other: &TenantName,
        tenant: &TenantName,
        dimension: QuotaDimension<'_>,
        used_milli: impl Fn(&TenantName) -> u64,
    ) -> bool {
        let Some((owner, _)) = quotas::nearest_quota(&self.tenants, tenant, dimension) else {
            return false;
        };

        self.is_in_subtree(other, &owner.name)
            && tenant_and_ancestors(&self.tenants, other)
                .take_while(|ancestor| ancestor.name != owner.name)
                .all(|ancestor| {
                    ancestor
                        .quota(dimension)
                        .is_none_or(|quota| used_milli(&ancestor.name) > quota.quota_milli)
                })
    }
}
