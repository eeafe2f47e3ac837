//! What operators have set, remembered apart from the state that has to keep to it: quotas (I9) and
//! budgets that say stop (I13).
//!
//! Only the word of a user counts here, who asks with a key. Whatever a coordinator does by itself cannot
//! move a guardrail.

use coordinator_core::budgets::BudgetScope;
use coordinator_core::commands;
use coordinator_core::commands::{Command, Entry, QuotaChange};
use coordinator_core::state::{Event, State};
use platform_spec::TenantName;
use std::collections::{BTreeMap, BTreeSet};

/// Lines and budgets as users have set them.
#[derive(Default)]
pub struct Guardrails {
    quotas: BTreeMap<TenantName, QuotaChange>,
    /// Budget by tenant whose amount was spent when the last command had been applied.
    exhausted_budgets: BTreeMap<TenantName, String>,
    /// What was asked for already: asked twice, done once.
    applied_keys: BTreeSet<String>,
}

impl Guardrails {
    /// Judges what a command has granted, then takes note of what it has set.
    pub fn check(
        &mut self,
        state: &State,
        entry: &Entry,
        events: &[Event],
    ) -> Option<(&'static str, String)> {
        let violation = self.check_placements(state, events);
        let is_rejected = matches!(events, [Event::Rejected { .. }]);
        let key = entry.idempotency_key.as_ref().filter(|_| !is_rejected);
        if key.is_some_and(|key| self.applied_keys.insert(key.clone())) {
            match &entry.command {
                Command::SetQuota(change) if change.gpu_milli.is_none() => {
                    self.quotas.remove(&change.tenant);
                }
                Command::SetQuota(change) => {
                    self.quotas.insert(change.tenant.clone(), change.clone());
                }
                Command::RemoveBudget(commands::RemoveBudget { name }) => {
                    self.exhausted_budgets.retain(|_, budget| budget != name)
                }
                _ => {}
            }
        }
        for account in state.budgets() {
            let BudgetScope::Tenant(tenant) = &account.budget.scope else {
                continue;
            };
            if account.blocks_runs() {
                let name = account.budget.name.clone();
                self.exhausted_budgets.insert(tenant.clone(), name);
            } else {
                self.exhausted_budgets.remove(tenant);
            }
        }
        violation
    }

    fn check_placements(&self, state: &State, events: &[Event]) -> Option<(&'static str, String)> {
        let mut checked_tenants = BTreeSet::new();
        // The last of a tenant's first: only for that one is what is held now what was held then.
        for event in events.iter().rev() {
            let Event::RunPlaced { run } = event else {
                continue;
            };
            let run = state.runs().get(run)?;
            let (id, tenant) = (run.id, &run.tenant);
            if !checked_tenants.insert(tenant) || run.held_milli() == 0 {
                continue;
            }
            if let Some(budget) = self.exhausted_budgets.get(tenant) {
                let checked_tenants =
                    format!("{id} of {tenant} started although budget {budget} is exhausted");
                return Some(("I13", checked_tenants));
            }
            let Some(quota_entry) = self.quotas.get(tenant) else {
                continue;
            };
            let runs = state.active_runs().filter(|other| other.tenant == *tenant);
            let used_milli: u64 = runs.map(|other| other.held_milli()).sum();
            let attempt = run.last_attempt()?;
            if quota_entry
                .limit_milli
                .is_some_and(|limit| used_milli > limit)
            {
                let checked_tenants = format!(
                    "{id} raises the usage of {tenant} to {used_milli} milli-GPUs, above the limit in {quota_entry:?}"
                );
                return Some(("I9", checked_tenants));
            }
            if quota_entry
                .gpu_milli
                .is_some_and(|quota| used_milli > quota)
                && attempt.borrowed_milli == 0
            {
                let checked_tenants =
                    format!("{id} of {tenant} exceeds the quota but is not recorded as borrowing");
                return Some(("I9", checked_tenants));
            }
        }
        None
    }
}
