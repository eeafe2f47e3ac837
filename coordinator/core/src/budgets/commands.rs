//! Commands that set budgets, create limited tokens and reserve cost tags.

use super::{Budget, BudgetScope};
use crate::access::commands::CreateToken;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{PRODUCTION_LEVEL, QUOTAS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Create or replace a budget. `apply` sets `created_us`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetBudget {
    pub budget: Box<Budget>,
}

impl CommandHandler for SetBudget {
    fn feature_level(&self) -> u32 {
        if matches!(
            self.budget.scope,
            BudgetScope::User { .. } | BudgetScope::Token(_)
        ) {
            QUOTAS_LEVEL
        } else if self.budget.stop_production {
            PRODUCTION_LEVEL
        } else {
            1
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_budget(&self.budget)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.budget.name.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("scope", &self.budget.scope.to_string())
            .with("amount_micro", &self.budget.amount_micro)
            .with("period", self.budget.period.as_str())
            .with("warn_at_percent", &self.budget.warn_at_percent)
            .with("stop", &self.budget.stop)
            .with(
                "stop_production",
                &self.budget.stop_production.then_some(true),
            )
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveBudget {
    pub name: String,
}

impl CommandHandler for RemoveBudget {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.remove_budget(&self.name)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.name.clone()
    }
}

/// Create a token together with its limits, so that it is never valid without them.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateLimitedToken {
    pub create: Box<CreateToken>,
    pub budget_micro: Option<u64>,
    pub max_gpu_milli: Option<u64>,
}

impl CommandHandler for CreateLimitedToken {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let CreateToken { hash, token } = &*self.create;
        state.create_limited_token(hash, token, self.budget_micro, self.max_gpu_milli)
    }

    fn subject(&self, events: &[Event]) -> String {
        self.create.subject(events)
    }

    fn record(&self, before: &State) -> Record {
        self.create
            .record(before)
            .with("budget_micro", &self.budget_micro)
            .with("max_gpu_milli", &self.max_gpu_milli)
    }
}

/// Replace the cost tags that are reserved for a tenant and its descendants. Admitted runs keep their tags.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetOwnedTags {
    pub tenant: TenantName,
    /// Keys and values.
    pub tags: BTreeSet<(String, String)>,
}

impl CommandHandler for SetOwnedTags {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_owned_tags(&self.tenant, &self.tags)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.tenant.to_string()
    }

    fn record(&self, before: &State) -> Record {
        let previous = before.owned_tags(&self.tenant);
        let text = |(key, value): &(String, String)| format!("{key}={value}");
        Record::default()
            .with_list("added", self.tags.difference(&previous).map(text))
            .with_list("removed", previous.difference(&self.tags).map(text))
    }
}
