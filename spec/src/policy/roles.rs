//! The roles of tokens.

use crate::InvalidValue;
use serde::{Deserialize, Serialize};

/// What a token may do; each includes what the one before may.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Reads.
    Viewer,
    /// Submits and stops own runs.
    Member,
    /// Stops any run of the tenant.
    TenantAdmin,
    /// Everything.
    PlatformAdmin,
    /// An agent's session and nothing else; not a step of the ladder.
    Agent,
    /// What a gateway asks and tells, and nothing else; not a step of the ladder either.
    Gateway,
    /// A newcomer makes a token of their own by it, and may do nothing else.
    Invitation,
}

impl Role {
    /// As written in the API.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Member => "member",
            Self::TenantAdmin => "tenant-admin",
            Self::PlatformAdmin => "platform-admin",
            Self::Agent => "agent",
            Self::Gateway => "gateway",
            Self::Invitation => "invitation",
        }
    }

    /// Reads [`Self::as_str`], but for an invitation: those are not made by a role's name.
    pub fn parse(text: &str) -> Option<Self> {
        [
            Self::Viewer,
            Self::Member,
            Self::TenantAdmin,
            Self::PlatformAdmin,
            Self::Agent,
            Self::Gateway,
        ]
        .into_iter()
        .find(|role| role.as_str() == text)
    }

    /// Whether a user with this role may do what wants `needed`. Whoever is no user may do nothing of users'.
    pub fn includes(self, required: Self) -> bool {
        if !self.is_user_role() || !required.is_user_role() {
            return self == required;
        }
        self >= required
    }

    /// Whether people have it.
    pub fn is_user_role(self) -> bool {
        !matches!(self, Self::Agent | Self::Gateway | Self::Invitation)
    }

    pub(crate) fn from_wire(text: &str, allowed: &str) -> Result<Self, InvalidValue> {
        Self::parse(text)
            .ok_or_else(|| InvalidValue::new(format!("unknown role {text:?}")).allowed(allowed))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_user_roles_include_lower_roles() {
        assert!(Role::PlatformAdmin.includes(Role::Viewer));
        assert!(Role::Member.includes(Role::Member));
        assert!(!Role::Viewer.includes(Role::Member));
        assert!(!Role::PlatformAdmin.includes(Role::Agent));
        assert!(!Role::Agent.includes(Role::Viewer));
        assert!(Role::Agent.includes(Role::Agent));
        assert!(!Role::Gateway.includes(Role::Agent));
        assert!(!Role::Gateway.includes(Role::Viewer));
        assert!(!Role::PlatformAdmin.includes(Role::Gateway));
    }
}
