//! Sums, per tenant, the GPUs that a plan's preemptions give to waiting runs and take from preempted runs.

use coordinator_admission::quotas::{QuotaDimension, tenant_and_ancestors};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::TenantName;
use std::collections::BTreeMap;

/// Milli-GPUs per tenant subtree, in total and for each device model with a quota.
#[derive(Clone, Default)]
pub struct TenantTotals {
    all: BTreeMap<TenantName, u64>,
    models: BTreeMap<String, BTreeMap<TenantName, u64>>,
}

impl TenantTotals {
    pub fn on(&self, dimension: QuotaDimension<'_>, name: &TenantName) -> u64 {
        let amounts = match dimension.model {
            None => Some(&self.all),
            Some(model) => self.models.get(model),
        };
        amounts
            .and_then(|amounts| amounts.get(name))
            .copied()
            .unwrap_or(0)
    }

    /// Adds `milli` and its breakdown by GPU model to the totals of a tenant and its ancestors.
    pub fn add<'m>(
        &mut self,
        state: &State,
        tenant: &TenantName,
        milli: u64,
        models: impl Iterator<Item = (&'m str, u64)>,
    ) {
        for ancestor in tenant_and_ancestors(state.tenants(), tenant) {
            *self.all.entry(ancestor.name.clone()).or_default() += milli;
        }
        for (model, milli) in models {
            let amounts = self.models.entry(model.to_owned()).or_default();
            for ancestor in tenant_and_ancestors(state.tenants(), tenant) {
                *amounts.entry(ancestor.name.clone()).or_default() += milli;
            }
        }
    }

    /// Adds a victim's devices to the totals, or subtracts them if `is_added` is false.
    pub fn count_victim(&mut self, state: &State, run: &Run, is_added: bool) {
        let is_by_model = run
            .last_pool()
            .is_some_and(|pool| state.tenants().has_model_quotas(pool));
        let mut models: BTreeMap<&str, u64> = BTreeMap::new();
        if is_by_model {
            for (model, milli) in held(run) {
                *models.entry(model).or_default() += milli;
            }
        }
        if is_added {
            self.add(state, &run.tenant, run.held_milli(), models.into_iter());
            return;
        }
        let all = std::iter::once((&mut self.all, run.held_milli()));
        let by_model = self
            .models
            .iter_mut()
            .filter_map(|(model, amounts)| Some((amounts, *models.get(model.as_str())?)));
        for (amounts, milli) in all.chain(by_model) {
            for ancestor in tenant_and_ancestors(state.tenants(), &run.tenant) {
                if let Some(total) = amounts.get_mut(&ancestor.name) {
                    *total = total.saturating_sub(milli);
                }
            }
        }
    }
}

/// Returns the model and share of each device that the run holds.
fn held(run: &Run) -> impl Iterator<Item = (&str, u64)> {
    run.live_ranks()
        .flat_map(|rank| &rank.devices)
        .map(|grant| (grant.model.as_str(), u64::from(grant.share_milli)))
}

pub fn holds_model(run: &Run, model: &str) -> bool {
    held(run).any(|(held, _)| held == model)
}
