//! Tokens and their grantors.

use platform_spec::{Role, TenantName, UserName};
use serde::{Deserialize, Serialize};

/// A bearer token. Only the hash of its secret is stored.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Token {
    /// Public id, shown in listings.
    pub id: String,
    pub user: UserName,
    /// Tenant whose quota is used.
    pub tenant: TenantName,
    pub role: Role,
    pub created_us: u64,
    /// Expiry time, if any.
    pub expires_us: Option<u64>,
    pub revoked: bool,
    /// Who created the token. Used to prevent users from approving their own releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The user who delegated this token, if any. The token is valid only while that user has access.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grantor: Option<Box<Grantor>>,
}

/// The user who delegated some of their rights to a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Grantor {
    pub user: UserName,
    pub tenant: TenantName,
    /// The role that the grantor must still have for the token to be valid.
    pub role: Role,
    /// Hash of the token that was used to create this token, if that parent token is also delegated.
    pub parent: Option<String>,
}

impl Token {
    /// Whether the token is neither revoked nor expired. `State::is_valid` also checks the delegating user's rights.
    pub fn is_active(&self, now_us: u64) -> bool {
        !self.revoked && self.expires_us.is_none_or(|end| end > now_us)
    }
}
