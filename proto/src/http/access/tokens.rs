//! Access tokens and invitations.

use super::memberships::TenantRole;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The authenticated user and server information.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Whoami {
    /// User name.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin`, `platform-admin` or `auditor`.
    pub role: String,
    /// Id of the token, as in `platform tokens list`.
    pub token: String,
    /// Version of the coordinator.
    pub server_version: String,
    /// Whether any node has simulated GPUs.
    pub simulated: bool,
    /// Currency of all prices and costs, as an ISO 4217 code.
    pub currency: String,
    /// Tenants in which the role applies, if they are more than the user's own. Absent for a platform administrator,
    /// whose role applies in all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenants: Option<Vec<String>>,
    /// Tenants in which this token can act, home tenant first, if there are several. Choose one by sending
    /// `TOKEN@TENANT` as the bearer token.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub memberships: Vec<TenantRole>,
    /// Whether `platform demo` has filled the platform with sample data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sample_data: bool,
}

/// A new access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// User to whom the token belongs.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin`, `platform-admin`, `auditor`, `agent` or `gateway`.
    pub role: String,
    /// Token lifetime. Defaults to 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
    /// Most that the token's runs may cost in total, in millionths of the currency. Limits require the role `member`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget_micro: Option<u64>,
    /// Most GPUs that the token's runs may hold at once, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_gpu_milli: Option<u64>,
}

/// A new access token with its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenCreated {
    /// Details of the token, without its secret.
    pub token: TokenView,
    /// The bearer token to send with requests. It is shown only once.
    pub secret: String,
}

/// A new invitation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationRequest {
    /// Tenant that invited users join. Defaults to the caller's tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Invitation lifetime. Defaults to 7 days. Any number of users can accept it until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// Request to accept an invitation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationAnswer {
    /// Secret of the invitation.
    pub invitation: String,
    /// Name for the new user. Must be unique in the tenant.
    pub user: String,
}

/// An access token, without its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    /// Id of the token.
    pub id: String,
    /// User that the token authenticates.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Role of the user, or `invitation`.
    pub role: String,
    /// Creation time.
    pub created_us: u64,
    /// Expiry time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_us: Option<u64>,
    /// Whether the token is revoked.
    pub revoked: bool,
    /// User who created the token, as `USER@TENANT`. Absent for SSO tokens and the platform's own tokens.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// Time of last use. May be up to an hour stale after a coordinator restart.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used_us: Option<u64>,
    /// Whether the token is valid only while the user who created it (`owner`) has access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delegated: bool,
    /// Whether the token is invalid only because its owner currently has no access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// Ids of the tokens and invitations that are revoked along with this token. Omitted in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<String>,
    /// What the caller can do with the token: `renew`, `revoke`. Only in lists.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub actions: Vec<String>,
    /// The token's budget, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub budget: Option<TokenBudget>,
    /// Most GPUs that the token's runs may hold at once, in thousandths.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_gpu_milli: Option<u64>,
}

/// The budget of an access token. Its name is the id of the token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenBudget {
    /// Total amount, in millionths of the currency.
    pub amount_micro: u64,
    /// Amount spent, including the accrued cost of live runs.
    pub spent_micro: u64,
    /// Currency, as an ISO 4217 code.
    pub currency: String,
}

/// A new lifetime for an access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRenewal {
    /// New lifetime, starting now. Defaults to 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// Result of revoking a user's access.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccessRevoked {
    /// User name.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// The person's home tenant, if they only left a further tenant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remains_in: Option<String>,
    /// Revoked tokens, sessions and invitations.
    pub tokens: Vec<TokenView>,
    /// Schedules that the revocation paused, as `TENANT/NAME`.
    pub schedules: Vec<String>,
    /// Tokens that stay valid: those issued through the user's invitations, or created by the user as platform admin.
    pub remaining_tokens: Vec<TokenView>,
    /// Other users' open invitations to the tenant, with which the removed user could rejoin under another name.
    pub open_invitations: Vec<TokenView>,
    /// The user's unfinished runs. They continue without API access.
    pub remaining_runs: Vec<String>,
    /// Whether this is an SSO user, who can log in again until disabled at the provider.
    pub single_sign_on: bool,
    /// Whether this was a dry run, which changes nothing.
    pub dry_run: bool,
}

/// Access tokens that the caller may see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenList {
    /// Tokens, newest first.
    pub tokens: Vec<TokenView>,
}

/// The users of the tenants that the caller may see.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantUserList {
    /// Users, by tenant and name.
    pub users: Vec<TenantUser>,
}

/// A person or service with a valid token or an active SSO account.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TenantUser {
    /// User name.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// The user's highest role.
    pub role: String,
    /// Whether the user logs in through SSO.
    pub single_sign_on: bool,
    /// If this is a service, the member who created it.
    pub service_of: Option<String>,
    /// When one of the user's tokens was last used. Only for those who administer the tokens.
    pub last_used_us: Option<u64>,
    /// Whether the caller may revoke the user's access.
    pub removable: bool,
}
