//! Tracks quotas and hard budgets (invariants I9 and I13) independently of the state machine that must enforce them.
//!
//! Only changes made by users count, recognized by their idempotency key. A coordinator's own commands are ignored.

use coordinator_core::budgets::BudgetScope;
use coordinator_core::commands;
use coordinator_core::commands::{Command, Entry, QuotaChange};
use coordinator_core::state::{Event, State};
use platform_spec::TenantName;
use std::collections::{BTreeMap, BTreeSet};

/// Quotas and budgets as set by users.
#[derive(Default)]
pub struct Guardrails {
    quotas: BTreeMap<TenantName, QuotaChange>,
    /// Name of each tenant's exhausted budget, as of the last applied command.
    exhausted_budgets: BTreeMap<TenantName, String>,
    /// Idempotency keys already applied, used to ignore retries.
    applied_keys: BTreeSet<String>,
}

impl Guardrails {
    /// Checks a command's placements against the quotas and budgets, then records any quota or budget that it sets.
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
        // Check only each tenant's last placement, because the state shows usage only after the whole command.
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
