//! Keeps the charges of archived runs and of node overhead, so that a budget that is set or recounted later includes them.

use super::spenders::{ChargeTarget, SpecsByRun};
use super::{Budget, BudgetPeriod, BudgetScope};
use crate::state::State;
use coordinator_admission::quotas::tenant_and_ancestors;
use platform_spec::{LedgerRow, QUOTAS_LEVEL};
use std::collections::BTreeMap;

impl State {
    /// Returns the current period's key and start. A calendar period keeps its key if the time zone changes.
    fn current_period(&self, period: BudgetPeriod, created_us: u64) -> (String, u64) {
        let zone = &self.policy.time_zone;
        let (start_us, _) = period.window(zone, self.time_us, created_us);
        match period {
            BudgetPeriod::Once => (format!("once {start_us}"), start_us),
            _ => (zone.date(start_us).start_us().to_string(), start_us),
        }
    }

    /// Adds the rows' charges to every current period. Later periods begin after these rows have ended.
    pub(crate) fn keep_charges(&mut self, rows: &[LedgerRow], specs: &SpecsByRun<'_>) {
        use BudgetPeriod::{Month, Quarter, Week};

        // A token's budget covers its whole life, so it needs no period.
        for row in rows {
            for id in ChargeTarget::of_row(row, specs).limited_tokens() {
                if let Some(token) = self.budgets.limited_tokens.get_mut(id) {
                    token.archived_charge += row.charge();
                }
            }
        }

        let set = self.budgets().map(|one| &one.budget);
        let periods: BTreeMap<String, u64> = set
            .filter(|budget| !budget.scope.is_token())
            .map(|budget| self.current_period(budget.period, budget.created_us))
            .chain([Week, Month, Quarter].map(|period| self.current_period(period, 0)))
            .collect();
        let charges = &mut self.archive.charges;
        charges.retain(|key, _| periods.contains_key(key));
        for (key, start_us) in periods {
            let totals = charges.entry(key).or_default();
            for row in rows
                .iter()
                .filter_map(|row| row.clipped(start_us, u64::MAX))
            {
                let charge = row.charge();
                let person = ChargeTarget::of_row(&row, specs)
                    .person()
                    .filter(|_| self.rules >= QUOTAS_LEVEL)
                    .map(|user| BudgetScope::User {
                        tenant: row.tenant.clone(),
                        user: user.clone(),
                    });
                let tags = row.tags.into_iter();
                let tags = tags.map(|(key, value)| BudgetScope::Tag { key, value });
                for scope in tags.chain(person).chain([BudgetScope::Tenant(row.tenant)]) {
                    *totals.entry(scope.to_string()).or_default() += charge;
                }
            }
        }
    }

    pub(super) fn archived_charge(&self, budget: &Budget) -> u128 {
        if let BudgetScope::Token(id) = &budget.scope {
            return self
                .budgets
                .limited_tokens
                .get(id)
                .map_or(0, |token| token.archived_charge);
        }

        let (key, _) = self.current_period(budget.period, budget.created_us);
        let charge = |scope: &BudgetScope| self.archive.charges.get(&key)?.get(&scope.to_string());
        let BudgetScope::Tenant(top) = &budget.scope else {
            return charge(&budget.scope).copied().unwrap_or(0);
        };
        let tenants = self.tenants.keys();
        tenants
            .filter(|name| tenant_and_ancestors(&self.tenants, name).any(|one| one.name == *top))
            .filter_map(|name| charge(&BudgetScope::Tenant(name.clone())))
            .sum()
    }
}
