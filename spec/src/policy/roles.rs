//! The roles that determine what an access token may do.

use crate::InvalidValue;
use serde::{Deserialize, Serialize};

/// Permissions of a token. From `Viewer` to `PlatformAdmin`, each role includes the preceding ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// Can only read the costs of all tenants and the audit log.
    // Ordered first, so that it passes no comparison with another role.
    Auditor,
    /// Read-only access.
    Viewer,
    /// Can submit runs and stop their own.
    Member,
    /// Can stop any run of the tenant.
    TenantAdmin,
    /// Full access.
    PlatformAdmin,
    /// Can only open an agent session. Outside the user role hierarchy.
    Agent,
    /// Can only use the endpoints for gateways. Outside the user role hierarchy.
    Gateway,
    /// Can only be redeemed for a new user's token.
    Invitation,
    /// Can only use the endpoints for provisioners. Outside the user role hierarchy.
    Provisioner,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Auditor => "auditor",
            Self::Viewer => "viewer",
            Self::Member => "member",
            Self::TenantAdmin => "tenant-admin",
            Self::PlatformAdmin => "platform-admin",
            Self::Agent => "agent",
            Self::Gateway => "gateway",
            Self::Invitation => "invitation",
            Self::Provisioner => "provisioner",
        }
    }

    /// Parses the output of [`Self::as_str`], except `invitation`, which cannot be requested by name.
    pub fn parse(text: &str) -> Option<Self> {
        [
            Self::Auditor,
            Self::Viewer,
            Self::Member,
            Self::TenantAdmin,
            Self::PlatformAdmin,
            Self::Agent,
            Self::Gateway,
            Self::Provisioner,
        ]
        .into_iter()
        .find(|role| role.as_str() == text)
    }

    /// Returns whether this role has the permissions of `required`. Non-user roles include only themselves.
    pub fn includes(self, required: Self) -> bool {
        if !self.is_user_role() || !required.is_user_role() {
            return self == required;
        }
        if required == Self::Auditor {
            return matches!(self, Self::Auditor | Self::PlatformAdmin);
        }
        self >= required
    }

    pub fn is_user_role(self) -> bool {
        !matches!(
            self,
            Self::Agent | Self::Gateway | Self::Invitation | Self::Provisioner
        )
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
    fn higher_user_roles_include_lower_ones_but_not_the_agent_role() {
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

    #[test]
    fn only_platform_admin_includes_auditor() {
        assert!(Role::PlatformAdmin.includes(Role::Auditor));
        for role in [Role::Viewer, Role::Member, Role::TenantAdmin] {
            assert!(!role.includes(Role::Auditor));
            assert!(!Role::Auditor.includes(role));
        }
    }
}
