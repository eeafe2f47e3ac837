//! Access tokens and invitations.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The user of a token, and the platform that answers.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct Whoami {
    /// User name.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin` or `platform-admin`.
    pub role: String,
    /// Id of the token, as in `platform tokens list`.
    pub token: String,
    /// Version of the coordinator.
    pub server_version: String,
    /// Whether some node has simulated GPUs.
    pub simulated: bool,
    /// Currency of all prices and costs, as an ISO 4217 code.
    pub currency: String,
}

/// A new access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRequest {
    /// User to whom the token belongs.
    pub user: String,
    /// Tenant of the user. Runs use its quota.
    pub tenant: String,
    /// `viewer`, `member`, `tenant-admin`, `platform-admin`, `agent` or `gateway`.
    pub role: String,
    /// How long the token is valid. Absent: 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A new access token with its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenCreated {
    /// The token.
    pub token: TokenView,
    /// The bearer token to send with requests. It is shown only once.
    pub secret: String,
}

/// A new invitation.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationRequest {
    /// Tenant that newcomers join. Absent: the tenant of the caller.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// How long the invitation is valid, for as many newcomers as use it. Absent: 7 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// A newcomer's answer to an invitation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvitationAnswer {
    /// Secret of the invitation.
    pub invitation: String,
    /// User name that the newcomer chooses. Nobody else of the tenant may have it.
    pub user: String,
}

/// An access token, without its secret.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct TokenView {
    /// Id of the token.
    pub id: String,
    /// User to whom it belongs.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Role of the user, or `invitation`.
    pub role: String,
    /// When it was created.
    pub created_us: u64,
    /// When it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_us: Option<u64>,
    /// Whether it was revoked.
    pub revoked: bool,
    /// Who is responsible for it: the user who created it, as `USER@TENANT`. Absent for tokens from a sign-on, which
    /// belong to their user, and for those of the platform itself.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// When it was last used. After a restart of the coordinator it can be up to an hour too early.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_used_us: Option<u64>,
    /// Whether it is valid only while its owner has access.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delegated: bool,
    /// Whether it is invalid only because its owner has no access now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
    /// Ids of the tokens and invitations that end when it is revoked. Lists leave this out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub dependents: Vec<String>,
}

/// A new lifetime for an access token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TokenRenewal {
    /// How long the token is valid from now. Absent: 90 days.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl_ms: Option<u64>,
}

/// What ends with a person's access, and what remains.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccessRevoked {
    /// User name.
    pub user: String,
    /// Tenant of the user.
    pub tenant: String,
    /// Revoked tokens, sessions and invitations.
    pub tokens: Vec<TokenView>,
    /// Paused schedules, as `TENANT/NAME`.
    pub schedules: Vec<String>,
    /// Tokens that stay valid: those from the person's invitations, and those created as a platform administrator.
    pub remaining_tokens: Vec<TokenView>,
    /// Other people's invitations to the tenant. The person can join again under another name with any link that they have.
    pub open_invitations: Vec<TokenView>,
    /// The person's runs that have not ended. They continue, without access to the API.
    pub remaining_runs: Vec<String>,
    /// Whether the person uses single sign-on, and can log in again until the provider disables them.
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
