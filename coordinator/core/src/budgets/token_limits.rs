//! The budget and the GPU limit of a token, which bound what a CI job or a coding agent can spend.

use super::rules::ACTOR;
use super::{
    Budget, BudgetAccount, BudgetMeter, BudgetPeriod, BudgetScope, LimitedToken, format_money,
    validation,
};
use crate::access::Token;
use crate::audit::Record;
use crate::runs::Run;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{Role, RunId};

const WARN_AT_PERCENT: u32 = 80;

impl State {
    /// Returns the most milli-GPUs that the token's runs may hold at once.
    pub fn token_gpu_limit_milli(&self, token_id: &str) -> Option<u64> {
        self.budgets.limited_tokens.get(token_id)?.max_gpu_milli
    }

    pub fn token_budget(&self, token_id: &str) -> Option<&BudgetAccount> {
        self.budgets
            .accounts
            .get(token_id)
            .filter(|account| account.budget.scope.is_token())
    }

    /// Returns the ids of the tokens whose limits bind a caller. A run's token has the limits of its run.
    pub fn limits_of_token(&self, token_id: &str) -> &[String] {
        if let Some((id, _)) = self.budgets.limited_tokens.get_key_value(token_id) {
            return std::slice::from_ref(id);
        }

        self.run_of_token(token_id)
            .and_then(|run| run.spec.spender.as_ref())
            .map_or(&[], |spender| &spender.limited_tokens)
    }

    pub(super) fn create_limited_token(
        &mut self,
        hash: &str,
        token: &Token,
        budget_micro: Option<u64>,
        max_gpu_milli: Option<u64>,
    ) -> ApplyResult {
        ensure(token.role == Role::Member, || {
            Rejection::invalid(format!("a token with the role {} cannot have a budget or a GPU limit", token.role.as_str()))
                .allowed("the role member: administrators could lift their limits, and other roles submit nothing")
                .hint("use --role member")
        })?;
        let account = budget_micro
            .map(|amount_micro| self.new_token_account(&token.id, amount_micro))
            .transpose()?;

        let events = self.create_token(hash, token)?;
        let limited = LimitedToken {
            max_gpu_milli,
            archived_charge: 0,
        };
        self.budgets
            .limited_tokens
            .insert(token.id.clone(), limited);
        if let Some(account) = account {
            self.budgets.insert(account);
        }
        Ok(events)
    }

    fn new_token_account(&self, id: &str, amount_micro: u64) -> Result<BudgetAccount, Rejection> {
        ensure(!self.budgets.accounts.contains_key(id), || {
            Rejection::new(
                RejectionKind::Conflict,
                format!("budget {id} already exists"),
            )
        })?;

        let budget = Budget {
            name: id.to_owned(),
            scope: BudgetScope::Token(id.to_owned()),
            amount_micro,
            period: BudgetPeriod::Once,
            warn_at_percent: WARN_AT_PERCENT,
            stop: true,
            stop_production: false,
            created_us: self.time_us,
        };
        validation::check(&budget, &self.tenants).map_err(|rejection| {
            rejection.hint("for a token that gets no GPUs, use --max-gpus 0")
        })?;

        let meter = BudgetMeter::new(&budget, &self.policy.time_zone, self.time_us, 0, 0);
        Ok(BudgetAccount {
            budget,
            meter,
            due_us: None,
        })
    }

    /// A token's budget begins with the token, because only then do all of its runs name the token.
    pub(super) fn check_token_budget_change(&self, requested: &Budget) -> Result<(), Rejection> {
        let is_allowed = match self.token_budget(&requested.name) {
            Some(known) => {
                known.budget.scope == requested.scope && known.budget.period == requested.period
            }
            None => !requested.scope.is_token(),
        };
        ensure(is_allowed, || {
            Rejection::invalid(format!(
                "the scope and period of {} are fixed, because it is a token's budget",
                requested.name
            ))
            .allowed("its amount, its warning threshold and what it stops")
            .hint("create another token with: platform tokens create --budget AMOUNT")
        })
    }

    /// Returns the active runs that a token's spent budget has yet to stop. Deployments stop their own runs.
    pub(crate) fn overspent_runs(&self) -> impl Iterator<Item = (&Run, &BudgetAccount)> {
        let is_overspending = self
            .budgets()
            .any(|account| account.stops_active_runs() && account.meter.rate() > 0);
        let candidates = is_overspending
            .then(|| self.active_runs())
            .into_iter()
            .flatten();

        candidates
            .filter(|run| run.cancelled.is_none() && run.spec.serving.is_none())
            .filter_map(|run| {
                let account = self
                    .budgets_of(&run.tenant, &run.spec)
                    .find(|account| account.stops_active_runs())?;
                Some((run, account))
            })
    }

    /// Cancels the [overspent runs](Self::overspent_runs), which get the usual time to save their work.
    pub(crate) fn stop_overspent_runs(&mut self) -> Vec<Event> {
        let overspent: Vec<(RunId, String)> = self
            .overspent_runs()
            .map(|(run, BudgetAccount { budget, .. })| {
                let amount = format_money(budget.amount_micro, &self.policy.currency);
                (
                    run.id,
                    format!("{} has spent its budget of {amount}", budget.name),
                )
            })
            .collect();

        let mut events = Vec::new();
        for (id, reason) in overspent {
            let detail = Record::default().with("reason", &reason).into_text();
            self.push_audit(ACTOR, "run.cancel", id.to_string(), detail);
            events.extend(self.cancel(id, ACTOR, Some(reason)).unwrap_or_default());
        }
        events
    }
}
