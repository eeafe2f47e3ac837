//! Browser sessions for the console.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Name of the session cookie, which is `HttpOnly` and `SameSite=Strict`.
pub const SESSION_COOKIE: &str = "platform-session";
/// CSRF protection header, required on the console's mutating requests. Other origins cannot send it.
/// Its value is the path of the console, to which the session cookie is limited.
pub const CONSOLE_HEADER: &str = "x-platform-console";

/// Starts a session with a token or a one-time code.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionRequest {
    /// Access token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// One-time code from a link printed by `platform open`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
    /// Tenant to act in, for a person who has several. Without `token` and `code`, the current session switches to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// A one-time code that starts a browser session without entering a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionCode {
    /// The code. The console reads it from the URL fragment: `/#code=CODE`.
    pub code: String,
    /// Lifetime of the code.
    pub ttl_ms: u64,
}
