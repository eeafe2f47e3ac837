//! Commands that set and remove budgets.

use super::Budget;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::PRODUCTION_LEVEL;
use serde::{Deserialize, Serialize};

/// Create or replace a budget. `apply` sets `created_us`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetBudget {
    pub budget: Box<Budget>,
}

impl CommandHandler for SetBudget {
    fn feature_level(&self) -> u32 {
        if self.budget.stop_production {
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
