//! Commands that create and change tenants.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{Exception, HARDWARE_LEVEL, SECRETS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateTenant {
    pub tenant: TenantName,
    /// Parent tenant, or `None` for a top-level tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<TenantName>,
    /// Fair-share weight relative to sibling tenants. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

impl CommandHandler for CreateTenant {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.create_tenant(&self.tenant, self.parent.as_ref(), self.weight)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.tenant.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("parent", &self.parent)
            .with("weight", &self.weight)
    }
}

/// Move a tenant in the tree, or change its weight.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetTenant {
    pub tenant: TenantName,
    pub parent: ParentChange,
    /// Fair-share weight relative to sibling tenants. `None` leaves it unchanged.
    pub weight: Option<u32>,
}

impl CommandHandler for SetTenant {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_tenant(&self.tenant, &self.parent, self.weight)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.tenant.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("parent", &self.parent)
            .with("weight", &self.weight)
    }
}

/// Grants or revokes a tenant's exception to the container restrictions.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetException {
    pub tenant: TenantName,
    pub exception: Exception,
    /// Justification for the exception, or `None` to revoke it.
    pub reason: Option<String>,
}

impl CommandHandler for SetException {
    fn feature_level(&self) -> u32 {
        match self.exception {
            Exception::Infiniband => HARDWARE_LEVEL,
            _ => SECRETS_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.set_exception(&self.tenant, self.exception, self.reason.as_deref(), actor)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.tenant.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("exception", self.exception.as_str())
            .with("reason", &self.reason)
    }
}

/// A change to a tenant's parent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParentChange {
    Keep,
    Top,
    Under(TenantName),
}
