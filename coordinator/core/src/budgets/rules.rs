//! Updates budget spending whenever a run acquires or frees GPUs.
//!
//! Each budget stores its total and its spending rate, so admission and scheduling never scan runs. Spending is
//! recomputed only when the budget is set, a tenant changes parent or the time zone changes. Timed events (warning,
//! exhaustion, end of period) are indexed by due time and processed once.

use super::spenders::{ChargeTarget, SpecsByRun};
use super::{
    Budget, BudgetAccount, BudgetEvent, BudgetMeter, BudgetScope, charge_micro, validation,
};
use crate::audit::Record;
use crate::runs::{Run, RunPhase};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::quotas::tenant_and_ancestors;
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{LedgerRow, ModelName, RankKey, RunId, TenantName, WorkloadSpec};

/// Maximum number of budgets, enough for every team and project of a large company. Those of tokens do not count.
const MAX_BUDGETS: usize = 1_000;
/// Actor name in the audit entries for budget warnings and exhaustion.
pub(super) const ACTOR: &str = "budgets";

impl State {
    pub fn budgets(&self) -> impl Iterator<Item = &BudgetAccount> {
        self.budgets.accounts.values()
    }

    pub fn budget(&self, name: &str) -> Result<&BudgetAccount, Rejection> {
        self.budgets
            .accounts
            .get(name)
            .ok_or_else(|| self.unknown_budget(name))
    }

    /// Returns the budgets of a run's tenant, its ancestors, cost tags, person and token. Empty for free runs.
    pub fn budgets_of<'a>(
        &'a self,
        tenant: &'a TenantName,
        spec: &'a WorkloadSpec,
    ) -> impl Iterator<Item = &'a BudgetAccount> {
        let is_charged = !self.budgets.accounts.is_empty() && self.is_charged(spec);
        is_charged
            .then(|| self.budgets_in_scope(tenant, spec))
            .into_iter()
            .flatten()
    }

    /// Like [`Self::budgets_of`], also for a run that is free now. It may have had a price earlier.
    fn budgets_in_scope<'a>(
        &'a self,
        tenant: &'a TenantName,
        spec: &'a WorkloadSpec,
    ) -> impl Iterator<Item = &'a BudgetAccount> {
        let by_tenant = tenant_and_ancestors(&self.tenants, tenant)
            .filter_map(|tenant| self.budgets.of_tenants.get(&tenant.name));
        let by_tag = spec
            .tags
            .iter()
            .filter_map(|(key, value)| self.budgets.of_tags.get(key)?.get(value));
        let spender = spec.spender.as_ref();
        let by_user =
            spender.and_then(|spender| self.budgets.of_users.get(tenant)?.get(&spender.person));
        let by_token = spender
            .into_iter()
            .flat_map(|spender| &spender.limited_tokens)
            .filter_map(|id| self.budgets.of_tokens.get(id));

        by_tenant
            .chain(by_tag)
            .chain(by_user)
            .chain(by_token)
            .flatten()
            .filter_map(|name| self.budgets.accounts.get(name))
    }

    /// Whether an exhausted budget blocks all new GPU runs of this tenant.
    pub fn is_tenant_budget_blocked(&self, tenant: &TenantName) -> bool {
        !self.budgets.accounts.is_empty()
            && tenant_and_ancestors(&self.tenants, tenant)
                .filter_map(|tenant| self.budgets.of_tenants.get(&tenant.name))
                .flatten()
                .filter_map(|name| self.budgets.accounts.get(name))
                .any(BudgetAccount::blocks_runs)
    }

    /// Whether an exhausted budget blocks the run from starting (invariant I13 in ARCHITECTURE.md).
    pub fn is_budget_blocked(&self, tenant: &TenantName, spec: &WorkloadSpec) -> bool {
        self.budgets_of(tenant, spec)
            .any(|account| account.blocks(spec))
    }

    pub fn budget_rejection(&self, tenant: &TenantName, spec: &WorkloadSpec) -> Option<Rejection> {
        let account = self
            .budgets_of(tenant, spec)
            .find(|account| account.blocks(spec))?;
        Some(validation::rejection(
            &account.budget,
            &account.meter,
            self.time_us,
            &self.policy,
        ))
    }

    /// Returns the budget warnings to show when a run is submitted.
    pub fn budget_warnings(&self, tenant: &TenantName, spec: &WorkloadSpec) -> Vec<String> {
        self.budgets_of(tenant, spec)
            .filter(|account| account.meter.warned)
            .map(|account| {
                validation::warning(&account.budget, &account.meter, self.time_us, &self.policy)
            })
            .collect()
    }

    /// Adjusts the per-microsecond charge rate of a run's budgets, starting at `at_us`.
    pub(crate) fn update_charge_rate(
        &mut self,
        tenant: &TenantName,
        spec: &WorkloadSpec,
        at_us: u64,
        removed_rate: u128,
        added_rate: u128,
    ) {
        if removed_rate == added_rate || self.budgets.accounts.is_empty() {
            return;
        }
        let names: Vec<String> = self
            .budgets_in_scope(tenant, spec)
            .map(|account| account.budget.name.clone())
            .collect();
        for name in names {
            if let Some(account) = self.budgets.accounts.get_mut(&name) {
                account.meter.change_rate(at_us, removed_rate, added_rate);
            }
            self.budgets.reschedule(&name);
        }
    }

    /// Refunds a run's budgets for a period in which one of its ranks was charged but did not actually hold its
    /// devices.
    pub(crate) fn refund_budgets(&mut self, key: RankKey, from_us: u64, until_us: u64) {
        let Some(run) = self.runs.get(&key.run) else {
            return;
        };
        let names: Vec<String> = self
            .budgets_in_scope(&run.tenant, &run.spec)
            .map(|account| account.budget.name.clone())
            .collect();
        let attempt = run.last_attempt();
        let member = attempt.and_then(|one| Some((one, one.members.get(key.member as usize)?)));
        let Some((attempt, member)) = member else {
            return;
        };
        for name in names {
            if let Some(BudgetAccount { budget, meter, .. }) = self.budgets.accounts.get_mut(&name)
            {
                let since_us = from_us.max(meter.period_start_us);
                let charge = member
                    .charged_grants()
                    .map(|grant| grant.charged(attempt.placed_us, since_us, until_us))
                    .sum();
                meter.refund(budget, self.time_us, charge);
            }
            self.budgets.reschedule(&name);
        }
    }

    /// Corrects the budgets that have counted the `old` rows, so that they count the `new` rows instead.
    pub(crate) fn replace_charges(
        &mut self,
        old: &[LedgerRow],
        new: &[LedgerRow],
        specs: &SpecsByRun<'_>,
    ) {
        let changes: Vec<(String, u128, u128)> = self
            .budgets()
            .filter_map(|BudgetAccount { budget, meter, .. }| {
                let charge =
                    |rows| self.charge_in_scope(rows, specs, &budget.scope, meter.period_start_us);
                let (old, new) = (charge(old), charge(new));
                (old != new).then(|| (budget.name.clone(), old, new))
            })
            .collect();
        for (name, old, new) in changes {
            if let Some(account) = self.budgets.accounts.get_mut(&name) {
                account.meter.add(self.time_us, new);
                account.meter.refund(&account.budget, self.time_us, old);
            }
            self.budgets.reschedule(&name);
        }
    }

    fn charge_in_scope(
        &self,
        rows: &[LedgerRow],
        specs: &SpecsByRun<'_>,
        scope: &BudgetScope,
        since_us: u64,
    ) -> u128 {
        rows.iter()
            .filter(|row| self.scope_covers(scope, &ChargeTarget::of_row(row, specs)))
            .filter_map(|row| row.clipped(since_us, u64::MAX))
            .map(|row| row.charge())
            .sum()
    }

    /// Processes the budget events due by `until_us` in time order, and audits warnings and exhaustion.
    pub(crate) fn settle_budgets(&mut self, until_us: u64) {
        let audits_records = self.uses_json_audit();
        while let Some((due_us, name)) = self.budgets.due.first().cloned()
            && due_us <= until_us
        {
            let Some(account) = self.budgets.accounts.get_mut(&name) else {
                return;
            };
            let (budget, meter) = (&account.budget, &mut account.meter);
            let action = match meter.next_event(budget) {
                Some((_, BudgetEvent::Warning)) => {
                    meter.warned = true;
                    Some("budget.warn")
                }
                Some((_, BudgetEvent::Reached)) => {
                    meter.reached = true;
                    Some("budget.reached")
                }
                Some((_, BudgetEvent::PeriodEnd)) => {
                    meter.begin_period(budget, &self.policy.time_zone, until_us);
                    None
                }
                None => None,
            };
            let scope = budget.scope.to_string();
            let spent_micro = charge_micro(meter.spent(due_us));
            let (amount_micro, period) = (budget.amount_micro, budget.period.as_str());
            let period_start_us = meter.period_start_us;
            let detail = if audits_records {
                Record::default()
                    .with("scope", &scope)
                    .with("at_us", &due_us)
                    .with("spent_micro", &spent_micro)
                    .with("amount_micro", &amount_micro)
                    .with("period", period)
                    .with("period_start_us", &period_start_us)
                    .into_text()
            } else {
                format!(
                    "scope={scope} at_us={due_us} spent_micro={spent_micro} amount_micro={amount_micro} \
                     period={period} period_start_us={period_start_us}"
                )
            };
            self.budgets.reschedule(&name);
            if let Some(action) = action {
                self.notify_of_budget(&name, due_us);
                self.push_audit(ACTOR, action, name, detail);
            }
        }
    }

    pub(super) fn set_budget(&mut self, requested: &Budget) -> ApplyResult {
        let account = self.preview_budget(requested)?;
        self.budgets.insert(account);
        if let BudgetScope::User { tenant, user } = &requested.scope {
            self.fill_missing_spenders(tenant, user);
        }
        self.settle_budgets(self.time_us);
        Ok(vec![Event::SettingsChanged])
    }

    pub(super) fn remove_budget(&mut self, name: &str) -> ApplyResult {
        if self.budgets.remove(name).is_none() {
            return Err(self.unknown_budget(name));
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Recomputes tenant budgets after a tenant changes parent, so that its spending counts for its new ancestors.
    pub(crate) fn recount_tenant_budgets(&mut self) {
        self.recount_budgets(|budget| matches!(budget.scope, BudgetScope::Tenant(_)));
    }

    pub(crate) fn recount_budgets(&mut self, is_affected: fn(&Budget) -> bool) {
        let affected: Vec<Budget> = self
            .budgets()
            .map(|account| account.budget.clone())
            .filter(is_affected)
            .collect();
        for budget in affected {
            let account = self.build_budget_account(budget);
            self.budgets.insert(account);
        }
        self.settle_budgets(self.time_us);
    }

    /// Validates a budget and returns its account, including spending so far in the period. Also used for dry runs.
    pub fn preview_budget(&self, requested: &Budget) -> Result<BudgetAccount, Rejection> {
        validation::check(requested, &self.tenants)?;
        self.check_token_budget_change(requested)?;

        let known = self.budgets.accounts.get(&requested.name);
        let count = self.budgets.accounts.len() - self.budgets.of_tokens.len();
        if known.is_none() && count >= MAX_BUDGETS {
            return Err(Rejection::refused(format!(
                "the limit of {MAX_BUDGETS} budgets has been reached"
            ))
            .allowed(format!("up to {MAX_BUDGETS}"))
            .hint("remove one with: platform budgets remove NAME"));
        }
        // A one-off budget keeps its start time if its scope and period are unchanged.
        let created_us = known
            .map(|account| &account.budget)
            .filter(|known| (&known.scope, known.period) == (&requested.scope, requested.period))
            .map_or(self.time_us, |known| known.created_us);
        Ok(self.build_budget_account(Budget {
            created_us,
            ..requested.clone()
        }))
    }

    /// Returns the queued runs that `account` would block, in submission order.
    pub fn runs_blocked_by(&self, account: &BudgetAccount) -> Vec<RunId> {
        if !account.budget.stop
            || account.meter.spent(self.time_us) < account.budget.amount_charge()
        {
            return Vec::new();
        }
        self.live
            .iter()
            .filter_map(|id| self.runs.get(id))
            .filter(|run| {
                run.phase == RunPhase::Queued
                    && self.is_charged(&run.spec)
                    && self.is_in_budget_scope(run, &account.budget.scope)
            })
            .filter(|run| account.budget.stop_production || !run.spec.is_replacement())
            .map(|run| run.id)
            .collect()
    }

    /// Returns the deployments whose replicas stop whenever `budget` is spent.
    pub fn deployments_stopped_by(&self, budget: &Budget) -> Vec<&ModelName> {
        if !budget.stop_production {
            return Vec::new();
        }

        let covered = self.deployments.values().filter(|deployment| {
            deployment
                .releases
                .values()
                .filter(|release| release.phase.needs_replicas())
                .filter_map(|release| release.admitted_replica.as_deref())
                .any(|spec| {
                    self.is_charged(spec)
                        && self.scope_covers(
                            &budget.scope,
                            &ChargeTarget::of_spec(&deployment.tenant, spec),
                        )
                })
        });
        covered.map(|deployment| &deployment.model).collect()
    }

    fn is_in_budget_scope(&self, run: &Run, scope: &BudgetScope) -> bool {
        self.scope_covers(scope, &ChargeTarget::of_run(run))
    }

    fn scope_covers(&self, scope: &BudgetScope, target: &ChargeTarget<'_>) -> bool {
        match scope {
            BudgetScope::Tenant(top) => tenant_and_ancestors(&self.tenants, target.tenant)
                .any(|ancestor| ancestor.name == *top),
            BudgetScope::Tag { key, value } => target.tags.get(key) == Some(value),
            BudgetScope::User { tenant, user } => {
                target.tenant == tenant && target.person() == Some(user)
            }
            BudgetScope::Token(id) => target.limited_tokens().contains(id),
        }
    }

    /// Computes a budget's spending by scanning all runs.
    fn build_budget_account(&self, budget: Budget) -> BudgetAccount {
        let zone = &self.policy.time_zone;
        let mut meter = BudgetMeter::new(&budget, zone, self.time_us, 0, 0);
        let (spent, rate) = self.charged_to(&budget, meter.period_start_us);
        meter = BudgetMeter::new(&budget, zone, self.time_us, spent, rate);
        if let Some(known) = self.budgets.accounts.get(&budget.name)
            && known.meter.period_start_us == meter.period_start_us
        {
            // Keep the "already warned" flag while spending is still at or above the threshold, to avoid a second
            // warning.
            meter.warned = known.meter.warned && spent >= budget.warning_charge();
            meter.reached = known.meter.reached && spent >= budget.amount_charge();
        }
        BudgetAccount {
            budget,
            meter,
            due_us: None,
        }
    }

    /// Returns what a budget's runs have spent since `since_us`, and their current spending rate, in charge units.
    pub(crate) fn charged_to(&self, budget: &Budget, since_us: u64) -> (u128, u128) {
        let (mut spent, mut rate) = (self.archived_charge(budget), 0_u128);
        for run in self
            .runs
            .values()
            .filter(|run| self.is_in_budget_scope(run, &budget.scope))
        {
            for attempt in run.attempts.iter().filter(|one| !one.awaits_host) {
                for member in &attempt.members {
                    let end_us = member.released_us.unwrap_or(self.time_us);
                    for grant in member.charged_grants() {
                        spent += grant.charged(attempt.placed_us, since_us, end_us);
                        if member.released_us.is_none() {
                            rate += grant.charge_rate();
                        }
                    }
                }
            }
        }
        for meter in self.meters.values() {
            let payer = &meter.payer.template;
            let specs = SpecsByRun::from([(payer.run, &*meter.payer.spec)]);
            if self.scope_covers(&budget.scope, &ChargeTarget::of_row(payer, &specs)) {
                let open = meter.open_rows(self.time_us);
                spent += self.charge_in_scope(&open, &specs, &budget.scope, since_us);
                rate += meter.charge_rate();
            }
        }
        (spent, rate)
    }

    fn unknown_budget(&self, name: &str) -> Rejection {
        let known: Vec<&str> = self
            .budgets()
            .filter(|account| !account.budget.scope.is_token())
            .map(|account| account.budget.name.as_str())
            .collect();
        Rejection::new(
            RejectionKind::NotFound,
            format!("budget {name:?} does not exist"),
        )
        .allowed(if known.is_empty() {
            "no budget is set".to_owned()
        } else {
            known.join(", ")
        })
        .hint("see the budgets with: platform budgets list")
    }
}
