//! Tracks planned usage per GPU model, in pools that have quotas per GPU model.

use super::fair_share::PlannedUsage;
use coordinator_admission::quotas::QuotaDimension;
use coordinator_core::quotas::demands_per_model;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, RankDemand, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// A pool's GPU models, with each tenant's usage of the models that have a quota.
#[derive(Default)]
pub struct ModelQuotas<'a> {
    present: BTreeSet<&'a str>,
    usage: BTreeMap<&'a str, ModelUsage<'a>>,
}

struct ModelUsage<'a> {
    dimension: QuotaDimension<'a>,
    planned: PlannedUsage<'a>,
    /// Milli-GPUs placed by the current plan.
    planned_milli: u64,
}

impl<'a> ModelQuotas<'a> {
    /// Loads the current usage of each device model that has a quota in `pool`.
    pub fn of(state: &'a State, pool: &'a PoolName) -> Self {
        if !state.tenants().has_model_quotas(pool) {
            return Self::default();
        }
        let usage = state.tenants().models_with_quotas(pool).map(|model| {
            let dimension = QuotaDimension::for_model(pool, model);
            let usage = ModelUsage {
                dimension,
                planned: PlannedUsage::new(state, dimension),
                planned_milli: 0,
            };
            (model, usage)
        });
        Self {
            present: state.models_of(pool),
            usage: usage.collect(),
        }
    }

    /// Returns whether the pool has a quota for any specific GPU model.
    pub fn has_quotas(&self) -> bool {
        !self.usage.is_empty()
    }

    /// Returns the resource requests to try in order: one per acceptable GPU model if the pool has per-model quotas.
    pub fn variants(&self, demand: RankDemand) -> Vec<RankDemand> {
        if self.has_quotas() && demand.devices > 0 {
            demands_per_model(&self.present, demand)
        } else {
            vec![demand]
        }
    }

    /// If the requested GPU model has a quota, returns the quota's scope, its usage and the milli-GPUs planned so far.
    pub fn dimension_of(
        &self,
        demand: &RankDemand,
    ) -> Option<(QuotaDimension<'a>, &PlannedUsage<'a>, u64)> {
        let usage = self.usage.get(demand.only_model.as_deref()?)?;
        Some((usage.dimension, &usage.planned, usage.planned_milli))
    }

    pub fn add(&mut self, tenant: &TenantName, demand: &RankDemand, milli: u64) {
        let model = demand.only_model.as_deref();
        if let Some(usage) = model.and_then(|model| self.usage.get_mut(model)) {
            usage.planned.add(tenant, milli);
            usage.planned_milli += milli;
        }
    }

    /// Counts a run that awaits preempted runs' GPUs as using its GPU model, or all it accepts if none is chosen.
    pub fn add_nominated(&mut self, run: &Run, demand: &RankDemand) {
        for (model, usage) in &mut self.usage {
            if demand.accepts(model) {
                usage
                    .planned
                    .add_nominated(&run.tenant, run.spec.gpu_milli());
            }
        }
    }
}
