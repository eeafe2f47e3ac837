//! Tokens and their grantors.

use platform_spec::{Role, TenantName, UserName};
use serde::{Deserialize, Serialize};

/// A bearer token, hashed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Token {
    /// Shown in lists.
    pub id: String,
    /// Who it speaks for.
    pub user: UserName,
    /// Tenant whose quota it uses.
    pub tenant: TenantName,
    /// What it may do.
    pub role: Role,
    /// When it was created.
    pub created_us: u64,
    /// When it ends.
    pub expires_us: Option<u64>,
    /// Withdrawn.
    pub revoked: bool,
    /// Who made it, as the actor of an entry: nobody agrees to a request of their own through it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// Set for a delegated token, which is valid only while its grantor has access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grantor: Option<Box<Grantor>>,
}

/// The user who delegated some of their rights to a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Grantor {
    /// User name.
    pub user: UserName,
    /// The user's tenant.
    pub tenant: TenantName,
    /// The role that the user must keep.
    pub role: Role,
    /// Hash of the token that the user called with, if that token is delegated too.
    pub parent: Option<String>,
}

impl Token {
    /// Whether it is neither revoked nor expired. `State::is_valid` also checks its grantor.
    pub fn is_active(&self, now_us: u64) -> bool {
        !self.revoked && self.expires_us.is_none_or(|end| end > now_us)
    }
}
