//! Sessions of the console in a browser.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Cookie of a session. Browsers send it to the platform alone, and pages cannot read it.
pub const SESSION_COOKIE: &str = "platform-session";
/// Header of every request by which the console changes something. Pages of others cannot send it.
pub const CONSOLE_HEADER: &str = "x-platform-console";

/// Begins a session, by a token or by the code of a link.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SessionRequest {
    /// Access token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// Code from a link that `platform open` has printed. It can be used once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<String>,
}

/// A code that begins a session in a browser without its user typing a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct SessionCode {
    /// The code. The console reads it from its address: `/#code=CODE`.
    pub code: String,
    /// For how long it can be used.
    pub ttl_ms: u64,
}
