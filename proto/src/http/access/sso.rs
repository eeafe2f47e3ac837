//! Single sign-on (SSO) with OpenID Connect: settings, logins and accounts.

use crate::http::{TenantRole, TokenCreated};
use platform_spec::{SignOnPolicy, SsoOptions};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Path of the OIDC redirect URI.
pub const SSO_CALLBACK_PATH: &str = "/v1/sign-on/callback";
/// Prefix of the tokens that `platform login` obtains through SSO. `platform logout` revokes them.
pub const SSO_CLI_TOKEN_PREFIX: &str = "plt_cli_";

/// New SSO settings.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignOnChange {
    /// Expected policy version. The request fails with a conflict if the policy has changed.
    pub version: u64,
    /// SSO settings. Omit to disable SSO.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<SignOnPolicy>,
    /// Client secret, or empty for none. Omit to keep the stored secret, if the issuer and client id are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret: Option<String>,
    /// Further settings. Omit to keep the stored ones; a new issuer keeps only `max_unconfirmed_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<SsoOptions>,
    /// Secret of the client for device logins, or empty for none. Omit to keep the secret of an unchanged client.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_client_secret: Option<String>,
    /// Check the request and report its effect, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// SSO settings after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignOnChanged {
    /// SSO settings. Absent if SSO is disabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<SignOnPolicy>,
    /// Further settings. Absent if the coordinator predates them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub options: Option<SsoOptions>,
    /// New state of the accounts whose tenant, role or access changes.
    pub affected: Vec<AccountView>,
}

/// A user who has logged in through SSO.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountView {
    /// User name.
    pub user: String,
    /// The SSO provider's stable id for the user.
    pub subject: String,
    /// E-mail address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Full name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Groups last reported by the provider.
    pub groups: Vec<String>,
    /// The user's tenant, or their last tenant if they have lost access.
    pub tenant: String,
    /// The user's role, or their last role if they have lost access.
    pub role: String,
    /// The user's further tenants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_tenants: Vec<TenantRole>,
    /// Whether the user has access.
    pub active: bool,
    /// Whether the platform has a refresh token to revalidate the user with the provider.
    pub renewable: bool,
    /// Time of the first login.
    pub first_us: u64,
    /// Time of the latest login.
    pub last_us: u64,
    /// Time at which the SSO provider last confirmed the user's identity.
    pub confirmed_us: u64,
    /// Time at which all of the user's access is suspended, unless the provider confirms them again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub suspends_us: Option<u64>,
    /// Why refreshes have failed since the last confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refresh_error: Option<String>,
}

/// All SSO accounts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountList {
    /// Accounts by user name.
    pub accounts: Vec<AccountView>,
}

/// Links an SSO identity to a user name.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountLink {
    /// User name. If it already exists, the identity is linked to that user.
    pub user: String,
    /// The SSO provider's stable id for the user.
    pub subject: String,
    /// Check the request, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Revokes the access of an SSO account.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountRevocation {
    /// User name.
    pub user: String,
    /// Show the account, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Whether SSO is available.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SignOnOffer {
    /// URL that starts a console login. Absent if SSO is not configured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_url: Option<String>,
}

/// Starts a login for a client such as the CLI.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// Port on 127.0.0.1 where the client listens for the browser redirect. Omit to log in by device code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Request no refresh token. Set this for a test: at some providers a new refresh token invalidates the stored one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub online_only: bool,
}

/// An SSO login that the user has yet to complete in a browser.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginBegun {
    /// Provider URL for the user to open.
    pub url: String,
    /// Secret that completes this login. Never display it or put it in a URL.
    pub ticket: String,
    /// Expected `state` parameter of the browser redirect.
    pub state: String,
    /// Code that the user enters or confirms. Device code logins only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_code: Option<String>,
    /// Interval at which to poll for the token. Device code logins only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// Time until the login expires.
    pub ttl_ms: u64,
}

/// Requests the token for a login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginCompletion {
    /// The `ticket` that was returned when the login began.
    pub ticket: String,
    /// Query string of the browser redirect. Omit for device code logins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
}

/// Status of a login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginProgress {
    /// The token. Absent until the user completes the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<TokenCreated>,
    /// Whether the client must increase its polling interval by 5 seconds.
    pub slow_down: bool,
}

/// Status of a test login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SsoTestProgress {
    /// The result. Absent until the user completes the login.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<SsoTest>,
    /// Whether the client must increase its polling interval by 5 seconds.
    pub slow_down: bool,
}

/// What the provider says about a user, and the access that a login would give them.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SsoTest {
    /// Claims of the ID token, and of the userinfo endpoint if the token lacks the user claim or the groups claim.
    pub claims: serde_json::Value,
    /// Groups read from the groups claim.
    pub groups: Vec<String>,
    /// The mapped group that decides tenant and role.
    pub group: Option<String>,
    /// Tenant of that group.
    pub tenant: Option<String>,
    /// Role of that group.
    pub role: Option<String>,
    /// User name on the platform. Absent if the login would be rejected.
    pub user: Option<String>,
    /// Why the login would be rejected.
    pub error: Option<String>,
    /// Suggested fix for the error.
    pub hint: Option<String>,
}
