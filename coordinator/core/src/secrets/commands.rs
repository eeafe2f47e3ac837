//! Commands that set and remove secrets.

use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{SECRETS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};

/// Creates or replaces a tenant's secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSecret {
    pub tenant: TenantName,
    pub name: String,
    /// Value, encrypted by the coordinator that received the request.
    pub sealed: Vec<u8>,
}

impl CommandHandler for SetSecret {
    fn feature_level(&self) -> u32 {
        SECRETS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        state.set_secret(&self.tenant, &self.name, &self.sealed, actor)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.tenant, self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveSecret {
    pub tenant: TenantName,
    pub name: String,
}

impl CommandHandler for RemoveSecret {
    fn feature_level(&self) -> u32 {
        SECRETS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.remove_secret(&self.tenant, &self.name)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.tenant, self.name)
    }
}
