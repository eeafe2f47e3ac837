//! OpenID Connect client: authorization code flow with PKCE, device code flow and token refresh.
//!
//! This crate only reports the identity that the provider asserts. It stores nothing and makes no access decisions.
//! `openidconnect` verifies signatures but does not send the requests: its device flow blocks until the user responds,
//! and a coordinator must not hold login state in memory.

mod claims;
mod error;
mod id_token;
mod provider;
mod requests;

pub use claims::SsoIdentity;
pub use error::{SsoError, Verdict};
pub use provider::{
    CodeSecrets, DeviceLogin, DevicePoll, Grant, Provider, RefreshOutcome, check_auth_params,
};
pub use requests::{check_issuer, check_public_url};

use std::collections::BTreeMap;

/// The platform's OIDC client registration and claim mapping.
#[derive(Default)]
pub struct ClientRegistration {
    /// Issuer URL, exactly as the provider reports it.
    pub issuer: String,
    pub client_id: String,
    /// Client secret. Absent for a public client.
    pub client_secret: Option<String>,
    pub redirect_url: String,
    /// Scopes besides `openid`.
    pub scopes: Vec<String>,
    /// The `prompt` parameter for browser logins. Omitted if empty.
    pub prompt: String,
    /// Additional parameters of the request that starts a login.
    pub auth_params: BTreeMap<String, String>,
    /// Whether to avoid requesting a refresh token.
    pub online_only: bool,
    pub user_claim: String,
    pub groups_claim: String,
}
