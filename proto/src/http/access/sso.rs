//! Sign-on through an OpenID Connect provider: settings, logins and accounts.

use crate::http::TokenCreated;
use platform_spec::SignOnPolicy;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Path to which the provider sends browsers back.
pub const SSO_CALLBACK_PATH: &str = "/v1/sign-on/callback";
/// Prefix of the tokens that `platform login` gets by signing on. `platform logout` revokes them.
pub const SSO_CLI_TOKEN_PREFIX: &str = "plt_cli_";

/// New settings of sign-on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignOnChange {
    /// Version of the policy that was read. If it has changed since, the request is refused as a conflict.
    pub version: u64,
    /// The settings. Absent: turn sign-on off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<SignOnPolicy>,
    /// Client secret. Empty: the client has none. Absent: as before, which needs the same issuer and client id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_secret: Option<String>,
    /// Check the request and report its effect, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Settings of sign-on after a change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SignOnChanged {
    /// The settings. Absent: sign-on is off.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_on: Option<SignOnPolicy>,
    /// Accounts whose tenant, role or access the change affects, as they are after it.
    pub affected: Vec<AccountView>,
}

/// A person who has signed on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountView {
    /// User name.
    pub user: String,
    /// The provider's permanent id of the person.
    pub subject: String,
    /// E-mail address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Full name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Groups at the last confirmation.
    pub groups: Vec<String>,
    /// Current tenant, or the last one.
    pub tenant: String,
    /// Current role, or the last one.
    pub role: String,
    /// Whether the person has access.
    pub active: bool,
    /// Whether the platform has a refresh token with which it can ask the provider about the person.
    pub renewable: bool,
    /// First sign-on.
    pub first_us: u64,
    /// Latest sign-on.
    pub last_us: u64,
    /// When the provider last confirmed the person.
    pub confirmed_us: u64,
}

/// Everybody who has signed on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct AccountList {
    /// Accounts by user name.
    pub accounts: Vec<AccountView>,
}

/// Assigns a user name to a person of the provider.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountLink {
    /// The user name. If it is in use, the person becomes that user.
    pub user: String,
    /// The provider's permanent id of the person.
    pub subject: String,
    /// Check the request, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Ends the access of a person who has signed on.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountRevocation {
    /// User name.
    pub user: String,
    /// Show the account, but change nothing.
    #[serde(default)]
    pub dry_run: bool,
}

/// Whether people can sign on.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
pub struct SignOnOffer {
    /// The address that signs a browser in to the console. Absent: the platform has no provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_url: Option<String>,
}

/// Begins the login of a program.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginRequest {
    /// Port on 127.0.0.1 at which the program waits for the browser. Absent: log in by device code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
}

/// A login that waits for the person.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginBegun {
    /// The provider's page that the person opens.
    pub url: String,
    /// Secret that completes this login. Never show it, and never put it into an address.
    pub ticket: String,
    /// The `state` with which the browser comes to the port.
    pub state: String,
    /// With a device code: the code that the person types or compares.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_code: Option<String>,
    /// With a device code: how long to wait between two requests for the token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interval_ms: Option<u64>,
    /// How long the login can be completed.
    pub ttl_ms: u64,
}

/// Asks for the token of a login.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LoginCompletion {
    /// The ticket of the login.
    pub ticket: String,
    /// The query with which the browser came to the port. Absent with a device code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub query: Option<String>,
}

/// The token of a login, once there is one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct LoginProgress {
    /// The token. Absent: the person has not answered yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<TokenCreated>,
    /// Whether to wait 5 seconds longer between requests from now on.
    pub slow_down: bool,
}
