//! Commands that set and remove secrets.

use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{SECRETS_LEVEL, TenantName};
use serde::{Deserialize, Serialize};

/// Store a secret of a tenant, or replace the one of its name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSecret {
    /// Tenant.
    pub tenant: TenantName,
    /// Its name.
    pub name: String,
    /// Its value, sealed by the coordinator that was told it.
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

/// Delete a secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveSecret {
    /// Tenant.
    pub tenant: TenantName,
    /// Its name.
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
