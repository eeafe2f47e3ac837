//! Single sign-on (SSO) with OpenID Connect: settings, logins and accounts.

use crate::http::TokenCreated;
use platform_spec::SignOnPolicy;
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
