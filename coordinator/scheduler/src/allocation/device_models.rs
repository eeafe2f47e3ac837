//! What a plan counts of single device models, in a pool where anybody has a line for one. In all others
//! it is empty, and asked once for each look at a run.

use super::fair_share::PlannedUsage;
use coordinator_admission::quotas::QuotaDimension;
use coordinator_core::quotas::demands_per_model;
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolName, RankDemand, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// The models of a pool, and what tenants hold of those with lines.
#[derive(Default)]
pub struct ModelQuotas<'a> {
    present: BTreeSet<&'a str>,
    usage: BTreeMap<&'a str, ModelUsage<'a>>,
}

struct ModelUsage<'a> {
    dimension: QuotaDimension<'a>,
    planned: PlannedUsage<'a>,
    /// Thousandths that the plan has placed.
    planned_milli: u64,
}

impl<'a> ModelQuotas<'a> {
    /// As the state has it; empty where no line of the pool is for a single model.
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

    /// Whether any line is for a single model.
    pub fn has_quotas(&self) -> bool {
        !self.usage.is_empty()
    }

    /// What a demand is tried as, one after another.
    pub fn variants(&self, demand: RankDemand) -> Vec<RankDemand> {
        if self.has_quotas() && demand.devices > 0 {
            demands_per_model(&self.present, demand)
        } else {
            vec![demand]
        }
    }

    /// The meter of the model to which a demand is narrowed, if anybody has a line there; what is
    /// held by it, and how much the plan has placed.
    pub fn dimension_of(
        &self,
        demand: &RankDemand,
    ) -> Option<(QuotaDimension<'a>, &PlannedUsage<'a>, u64)> {
        let usage = self.usage.get(demand.only_model.as_deref()?)?;
        Some((usage.dimension, &usage.planned, usage.planned_milli))
    }

    /// Counts a proposal.
    pub fn add(&mut self, tenant: &TenantName, demand: &RankDemand, milli: u64) {
        let model = demand.only_model.as_deref();
        if let Some(usage) = model.and_then(|model| self.usage.get_mut(model)) {
            usage.planned.add(tenant, milli);
            usage.planned_milli += milli;
        }
    }

    /// Counts what is kept for a run until others have left: on the model on which it will be, and where
    /// that is not known on every one that it may come to hold.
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
