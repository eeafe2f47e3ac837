//! Sums of devices by tenant: what the claims of a plan will hold, and what they take.

use coordinator_admission::quotas::{Meter, tenant_and_above};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::TenantName;
use std::collections::BTreeMap;

/// Thousandths of devices by tenant, those above included: over all models, and of each where that is
/// counted.
#[derive(Clone, Default)]
pub struct Amounts {
    all: BTreeMap<TenantName, u64>,
    of_models: BTreeMap<String, BTreeMap<TenantName, u64>>,
}

impl Amounts {
    pub fn on(&self, meter: Meter<'_>, name: &TenantName) -> u64 {
        let amounts = match meter.model {
            None => Some(&self.all),
            Some(model) => self.of_models.get(model),
        };
        amounts
            .and_then(|amounts| amounts.get(name))
            .copied()
            .unwrap_or(0)
    }

    /// Counts an amount for a tenant and all above it, and how much of it is of which model.
    pub fn add<'m>(
        &mut self,
        state: &State,
        tenant: &TenantName,
        milli: u64,
        of_models: impl Iterator<Item = (&'m str, u64)>,
    ) {
        for above in tenant_and_above(state.tenants(), tenant) {
            *self.all.entry(above.name.clone()).or_default() += milli;
        }
        for (model, milli) in of_models {
            let amounts = self.of_models.entry(model.to_owned()).or_default();
            for above in tenant_and_above(state.tenants(), tenant) {
                *amounts.entry(above.name.clone()).or_default() += milli;
            }
        }
    }

    /// Counts what a run holds, or takes that back.
    pub fn count_victim(&mut self, state: &State, run: &Run, is_given: bool) {
        let is_by_model = run
            .last_pool()
            .is_some_and(|pool| state.tenants().is_metered_by_model(pool));
        let mut of_models: BTreeMap<&str, u64> = BTreeMap::new();
        if is_by_model {
            for (model, milli) in held(run) {
                *of_models.entry(model).or_default() += milli;
            }
        }
        if is_given {
            self.add(state, &run.tenant, run.held_milli(), of_models.into_iter());
            return;
        }
        let all = std::iter::once((&mut self.all, run.held_milli()));
        let by_model = self
            .of_models
            .iter_mut()
            .filter_map(|(model, amounts)| Some((amounts, *of_models.get(model.as_str())?)));
        for (amounts, milli) in all.chain(by_model) {
            for above in tenant_and_above(state.tenants(), &run.tenant) {
                if let Some(given) = amounts.get_mut(&above.name) {
                    *given = given.saturating_sub(milli);
                }
            }
        }
    }
}

/// Models and thousandths of the devices that a run holds.
fn held(run: &Run) -> impl Iterator<Item = (&str, u64)> {
    run.live_members()
        .flat_map(|member| &member.devices)
        .map(|grant| (grant.model.as_str(), u64::from(grant.share_milli)))
}

/// Whether a run holds a device of this model.
pub fn holds_model(run: &Run, model: &str) -> bool {
    held(run).any(|(held, _)| held == model)
}
