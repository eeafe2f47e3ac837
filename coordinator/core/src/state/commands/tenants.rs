//! Tenants, their quotas, exceptions and secrets, and the tokens of their users.

use super::{Applied, Record};
use crate::model::{
    DEPLOYMENTS_LEVEL, Exception, HARDWARE_LEVEL, INVITATIONS_LEVEL, Meter, PoolName, Role,
    SECRETS_LEVEL, TenantName, Token, UserName,
};
use crate::state::{Event, Outcome, State};
use serde::{Deserialize, Serialize};

/// Create a tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateTenant {
    /// Tenant.
    pub tenant: TenantName,
    /// The tenant above it; absent: at the top.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub parent: Option<TenantName>,
    /// Its part beside its siblings; absent: 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub weight: Option<u32>,
}

impl Applied for CreateTenant {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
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
    /// Tenant.
    pub tenant: TenantName,
    /// Where it goes.
    pub parent: ParentChange,
    /// Its part beside its siblings; absent: as it is.
    pub weight: Option<u32>,
}

impl Applied for SetTenant {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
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

/// Allow the containers of a tenant something that others may not do, or take it back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetException {
    /// Tenant.
    pub tenant: TenantName,
    /// What.
    pub exception: Exception,
    /// Why; absent: no more.
    pub reason: Option<String>,
}

impl Applied for SetException {
    fn feature_level(&self) -> u32 {
        match self.exception {
            Exception::Infiniband => HARDWARE_LEVEL,
            _ => SECRETS_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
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

/// A tenant's line in a pool, as it is to be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaChange {
    /// Tenant.
    pub tenant: TenantName,
    /// Pool.
    pub pool: PoolName,
    /// Device model, as nodes report it; absent: the line over all models.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    /// Guaranteed thousandths of devices; absent: no line.
    pub gpu_milli: Option<u64>,
    /// Ceiling; absent: none.
    #[serde(default)]
    pub limit_milli: Option<u64>,
    /// The most that others may use of it while it is idle; absent: all.
    #[serde(default)]
    pub lend_milli: Option<u64>,
}

impl QuotaChange {
    /// What the line is about.
    pub fn meter(&self) -> Meter<'_> {
        Meter {
            pool: &self.pool,
            model: self.model.as_deref(),
        }
    }
}

impl Applied for QuotaChange {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        state.set_quota(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        match &self.model {
            Some(model) => format!("{}/{}/{model}", self.tenant, self.pool),
            None => format!("{}/{}", self.tenant, self.pool),
        }
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("gpu_milli", &self.gpu_milli)
            .with("limit_milli", &self.limit_milli)
            .with("lend_milli", &self.lend_milli)
    }
}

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

impl Applied for SetSecret {
    fn feature_level(&self) -> u32 {
        SECRETS_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> Outcome {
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

impl Applied for RemoveSecret {
    fn feature_level(&self) -> u32 {
        SECRETS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        state.remove_secret(&self.tenant, &self.name)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.tenant, self.name)
    }
}

/// Add a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateToken {
    /// BLAKE3 of the secret, hex.
    pub hash: String,
    /// What it is for.
    pub token: Token,
}

impl Applied for CreateToken {
    fn feature_level(&self) -> u32 {
        let is_newer = self.token.role == Role::Gateway || self.token.created_by.is_some();
        match self.token.role {
            _ if self.token.grantor.is_some() => platform_spec::INTEGRITY_LEVEL,
            Role::Invitation => INVITATIONS_LEVEL,
            _ if is_newer => DEPLOYMENTS_LEVEL,
            _ => 1,
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        state.create_token(&self.hash, &self.token)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.id.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("user", &self.token.user)
            .with("tenant", &self.token.tenant)
            .with("role", self.token.role.as_str())
            .with("expires_us", &self.token.expires_us)
    }
}

/// Revoke a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeToken {
    /// Its id.
    pub id: String,
}

impl Applied for RevokeToken {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        state.revoke_token(&self.id)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.id.clone()
    }
}

/// A newcomer takes a token of their own.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AcceptInvitation {
    /// Id of the invitation's token.
    pub invitation: String,
    /// BLAKE3 of the new secret, hex.
    pub hash: String,
    /// The new token. Its tenant and role are those that the invitation offers.
    pub token: Token,
}

impl Applied for AcceptInvitation {
    fn feature_level(&self) -> u32 {
        INVITATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        state.accept_invitation(&self.invitation, &self.hash, &self.token)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.id.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("invitation", &self.invitation)
            .with("user", &self.token.user)
            .with("expires_us", &self.token.expires_us)
    }
}

/// Somebody has logged in on a machine. It changes nothing: the audit keeps when people came.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteLogin {
    /// Who.
    pub user: UserName,
}

impl Applied for NoteLogin {
    fn feature_level(&self) -> u32 {
        INVITATIONS_LEVEL
    }

    fn apply(&self, _state: &mut State, _actor: &str) -> Outcome {
        Ok(vec![Event::LoggedIn])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }
}

/// Where a tenant goes in the tree.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ParentChange {
    /// It stays.
    Keep,
    /// To the top.
    Top,
    /// Under this tenant.
    Under(TenantName),
}
