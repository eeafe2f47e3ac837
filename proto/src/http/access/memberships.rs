//! People who belong to several tenants.

use platform_spec::{Role, TenantName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Splits a credential of the form `TOKEN` or `TOKEN@TENANT`. The tenant is part of the credential, so that it passes
/// through gateways, cookies and third-party clients.
pub fn split_credential(credential: &str) -> (&str, Option<&str>) {
    match credential.split_once('@') {
        Some((token, tenant)) => (token, Some(tenant)),
        None => (credential, None),
    }
}

/// Returns the credential with which the same token acts in `tenant`.
pub fn credential_in(credential: &str, tenant: &str) -> String {
    format!("{}@{tenant}", split_credential(credential).0)
}

/// A person's role in one of their tenants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TenantRole {
    /// Name of the tenant.
    pub tenant: String,
    /// Role in that tenant.
    pub role: String,
}

impl From<(TenantName, Role)> for TenantRole {
    fn from((tenant, role): (TenantName, Role)) -> Self {
        Self {
            tenant: tenant.to_string(),
            role: role.as_str().to_owned(),
        }
    }
}

/// Adds a person to a further tenant, or changes their role there.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MembershipRequest {
    /// `viewer`, `member` or `tenant-admin`.
    pub role: String,
    /// Tenant that the person logs in to. Required if several other tenants have a user of this name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// Check the request, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// A person's membership in a further tenant.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct MembershipView {
    /// User name.
    pub user: String,
    /// Tenant that the person logs in to.
    pub home: String,
    /// The further tenant.
    pub tenant: String,
    /// Role in the further tenant.
    pub role: String,
    /// Whether the tenant already had a user of this name, whose runs and workspaces the person now owns too.
    pub joins_existing_user: bool,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
}
