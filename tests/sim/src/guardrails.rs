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
    lines: BTreeMap<TenantName, QuotaChange>,
    /// Budget by tenant whose amount was spent when the last command had been applied.
    spent: BTreeMap<TenantName, String>,
    /// What was asked for already: asked twice, done once.
    done: BTreeSet<String>,
}

impl Guardrails {
    /// Judges what a command has granted, then takes note of what it has set.
    pub fn check(
        &mut self,
        state: &State,
        entry: &Entry,
        events: &[Event],
    ) -> Option<(&'static str, String)> {
        let wrong = self.wrong_grant(state, events);
        let is_refused = matches!(events, [Event::Rejected { .. }]);
        let key = entry.idempotency_key.as_ref().filter(|_| !is_refused);
        if key.is_some_and(|key| self.done.insert(key.clone())) {
            match &entry.command {
                Command::SetQuota(change) if change.gpu_milli.is_none() => {
                    self.lines.remove(&change.tenant);
                }
                Command::SetQuota(change) => {
                    self.lines.insert(change.tenant.clone(), change.clone());
                }
                Command::RemoveBudget(commands::RemoveBudget { name }) => {
                    self.spent.retain(|_, budget| budget != name)
                }
                _ => {}
            }
        }
        for account in state.budgets() {
            let BudgetScope::Tenant(tenant) = &account.budget.scope else {
                continue;
            };
            if account.stops() {
                let name = account.budget.name.clone();
                self.spent.insert(tenant.clone(), name);
            } else {
                self.spent.remove(tenant);
            }
        }
        wrong
    }

    fn wrong_grant(&self, state: &State, events: &[Event]) -> Option<(&'static str, String)> {
        let mut seen = BTreeSet::new();
        // The last of a tenant's first: only for that one is what is held now what was held then.
        for event in events.iter().rev() {
            let Event::RunPlaced { run } = event else {
                continue;
            };
            let run = state.runs().get(run)?;
            let (id, tenant) = (run.id, &run.tenant);
            if !seen.insert(tenant) || run.held_milli() == 0 {
                continue;
            }
            if let Some(budget) = self.spent.get(tenant) {
                let seen = format!("{id} of {tenant} starts, though {budget} is spent");
                return Some(("I13", seen));
            }
            let Some(line) = self.lines.get(tenant) else {
                continue;
            };
            let runs = state.active_runs().filter(|other| other.tenant == *tenant);
            let used_milli: u64 = runs.map(|other| other.held_milli()).sum();
            let attempt = run.last_attempt()?;
            if line.limit_milli.is_some_and(|limit| used_milli > limit) {
                let seen = format!("{tenant} holds {used_milli} with {id}, past {line:?}");
                return Some(("I9", seen));
            }
            if line.gpu_milli.is_some_and(|quota| used_milli > quota) && attempt.borrowed_milli == 0
            {
                let seen = format!("{id} of {tenant} borrows, and nobody has written it down");
                return Some(("I9", seen));
            }
        }
        None
    }
}
