//! Tracks quotas, hard budgets and policies (invariants I9 and I13) independently of the state machine that must
//! enforce them.
//!
//! Only changes made by users count, recognized by their idempotency key. A coordinator's own commands are ignored.

use crate::releases::Releases;
use coordinator_core::budgets::{Budget, BudgetScope};
use coordinator_core::commands::{self, Command, Entry, QuotaChange};
use coordinator_core::runs::{Run, RunPhase};
use coordinator_core::state::{Event, State};
use platform_spec::{RunId, TenantName};
use std::collections::{BTreeMap, BTreeSet};

/// Quotas, budgets and replica counts as set by users.
#[derive(Default)]
pub struct Guardrails {
    quotas: BTreeMap<TenantName, QuotaChange>,
    /// Each tenant's exhausted budget, as of the last applied command.
    pub exhausted_budgets: BTreeMap<TenantName, Budget>,
    pub releases: Releases,
    /// Idempotency keys already applied, used to ignore retries.
    applied_keys: BTreeSet<String>,
}

impl Guardrails {
    /// Returns `None` if no tenant has a quota. Once one has, the others can only borrow.
    pub fn quota_milli(&self, tenant: &TenantName) -> Option<u64> {
        let own = self.quotas.get(tenant).and_then(|entry| entry.gpu_milli);
        (!self.quotas.is_empty()).then_some(own.unwrap_or(0))
    }

    /// Records what a command sets, and checks the runs that it creates or places.
    pub fn check(
        &mut self,
        state: &State,
        entry: &Entry,
        events: &[Event],
    ) -> Option<(&'static str, String)> {
        let is_rejected = matches!(events, [Event::Rejected { .. }]);
        let key = entry.idempotency_key.as_ref().filter(|_| !is_rejected);
        let is_retry = key.is_some_and(|key| !self.applied_keys.insert(key.clone()));
        if key.is_some() && !is_retry {
            self.record(&entry.command);
        }
        self.releases.update(state);
        let violation = if is_retry {
            None
        } else {
            self.check_events(state, events)
        };

        for account in state.budgets() {
            let BudgetScope::Tenant(tenant) = &account.budget.scope else {
                continue;
            };
            if account.blocks_runs() {
                self.exhausted_budgets
                    .insert(tenant.clone(), account.budget.clone());
            } else {
                self.exhausted_budgets.remove(tenant);
            }
        }
        violation
    }

    fn record(&mut self, command: &Command) {
        match command {
            Command::SetQuota(change) if change.gpu_milli.is_none() => {
                self.quotas.remove(&change.tenant);
            }
            Command::SetQuota(change) => {
                self.quotas.insert(change.tenant.clone(), change.clone());
            }
            Command::RemoveBudget(commands::RemoveBudget { name }) => self
                .exhausted_budgets
                .retain(|_, budget| budget.name != *name),
            other => self.releases.record(other),
        }
    }

    fn check_events(&self, state: &State, events: &[Event]) -> Option<(&'static str, String)> {
        let mut placed_tenants = BTreeSet::new();
        let mut placed_later = BTreeSet::new();
        events.iter().rev().find_map(|event| match event {
            Event::RunQueued {
                run, again: false, ..
            } => Some(("I13", self.check_tags(state, state.runs().get(run)?)?)),
            Event::RunPlaced { run } => {
                let run = state.runs().get(run).filter(|run| run.held_milli() > 0)?;
                let is_last = placed_tenants.insert(&run.tenant);
                if let Some(message) = self.check_budget_and_cap(state, run, &placed_later) {
                    return Some(("I13", message));
                }
                placed_later.insert(run.id);
                Some(("I9", self.check_quota(state, run, is_last)?))
            }
            _ => None,
        })
    }

    /// Checks a run that a deployment has created. Users check the responses to their own submissions.
    fn check_tags(&self, state: &State, run: &Run) -> Option<String> {
        run.spec.serving?;
        let missing = state
            .policy()
            .required_tags
            .keys()
            .find(|tag| !run.spec.tags.contains_key(*tag))?;
        (!self.releases.is_replacement(state, run, |_| true)).then(|| {
            format!(
                "{} replaces no replica, but was admitted without the tag {missing}",
                run.id
            )
        })
    }

    /// One command can place a replacement and then growth, which must not count against the replacement.
    fn check_budget_and_cap(
        &self,
        state: &State,
        run: &Run,
        placed_later: &BTreeSet<RunId>,
    ) -> Option<String> {
        let id = run.id;
        let is_replacement = self.releases.is_replacement(state, run, |other| {
            other.phase == RunPhase::Active && !placed_later.contains(&other.id)
        });
        if let Some(budget) = self.exhausted_budgets.get(&run.tenant)
            && (budget.stop_production || !is_replacement)
        {
            return Some(format!(
                "{id} started although budget {} is exhausted",
                budget.name
            ));
        }

        let cap_mib = state
            .policy()
            .gpu_memory_cap_mib(run.spec.model.as_ref()?)?;
        let mut grants = run.live_ranks().flat_map(|rank| &rank.devices);
        (!is_replacement && grants.any(|grant| grant.memory_mib > cap_mib))
            .then(|| format!("{id} started above its model's cap of {cap_mib} MiB"))
    }

    /// The state shows usage only after the whole command, so borrowing is checked for a tenant's last placement only.
    fn check_quota(&self, state: &State, run: &Run, is_last: bool) -> Option<String> {
        let (id, tenant) = (run.id, &run.tenant);
        let entry = self.quotas.get(tenant);
        let quota_milli = self.quota_milli(tenant)?;
        let runs = || state.active_runs().filter(|other| other.tenant == *tenant);

        let used_milli: u64 = runs().map(Run::held_milli).sum();
        if entry
            .and_then(|entry| entry.limit_milli)
            .is_some_and(|limit| used_milli > limit)
        {
            return Some(format!(
                "{id} raises the usage of {tenant} to {used_milli} milli-GPUs, above the limit in {entry:?}"
            ));
        }

        let fixed_milli: u64 = runs()
            .filter(|other| !other.spec.preemptible)
            .map(Run::held_milli)
            .sum();
        if !run.spec.preemptible && fixed_milli > quota_milli {
            return Some(format!(
                "{id} raises the non-preemptible usage of {tenant} to {fixed_milli} milli-GPUs, above the quota in {entry:?}"
            ));
        }

        // Next to production, it is the tenant's preemptible runs that borrow.
        let has_first_call = run.spec.serving.is_some() && !run.spec.preemptible;
        let must_borrow = is_last && used_milli > quota_milli && !has_first_call;
        (must_borrow && run.last_attempt()?.borrowed_milli == 0)
            .then(|| format!("{id} of {tenant} exceeds the quota but is not recorded as borrowing"))
    }
}
