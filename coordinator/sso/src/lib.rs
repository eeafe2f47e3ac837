//! OpenID Connect client: authorization code flow with PKCE, device code flow and token refresh.
//!
//! This crate only reports the identity that the provider asserts. It stores nothing and makes no access decisions.
//! `openidconnect` verifies ID tokens but does not send the requests: its device flow blocks until the user responds,
//! and a coordinator must not hold login state in memory.

mod claims;
mod provider;
mod requests;

pub use claims::SsoIdentity;
pub use provider::{CodeSecrets, DeviceLogin, DevicePoll, Grant, Provider, RefreshOutcome};
pub use requests::{check_issuer, check_public_url};

/// The platform's OIDC client registration and claim mapping.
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
    pub user_claim: String,
    pub groups_claim: String,
}

/// A failure to authenticate a user with the provider.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SsoError {
    #[error("the provider rejected the request: {code}{}", if description.is_empty() { String::new() } else { format!(" ({description})") })]
    Rejected {
        /// The error code, such as `invalid_grant`.
        code: String,
        /// The provider's explanation. It may be empty.
        description: String,
    },
    /// A URL or a response failed validation.
    #[error("{0}")]
    Invalid(String),
    /// The provider is unreachable or returned a server error.
    #[error("{0}")]
    Unavailable(String),
}

impl SsoError {
    /// Creates an OAuth error. Truncates the strings and strips control characters, since they are logged and shown.
    pub fn rejected(code: &str, description: &str) -> Self {
        let sanitize = |text: &str| {
            let printable = text.chars().filter(|letter| !letter.is_control());
            printable.take(300).collect()
        };
        Self::Rejected {
            code: sanitize(code),
            description: sanitize(description),
        }
    }

    /// Returns whether the provider rejected the user, as opposed to, for example, an expired client secret.
    pub fn is_user_rejected(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if code == "invalid_grant" || code == "access_denied")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_oauth_grant_errors_count_as_provider_rejecting_the_user() {
        let rejected = SsoError::rejected("invalid_grant", "user\u{1b} is\n disabled");
        assert!(rejected.is_user_rejected());
        assert_eq!(
            rejected.to_string(),
            "the provider rejected the request: invalid_grant (user is disabled)"
        );
        assert!(!SsoError::rejected("invalid_client", "").is_user_rejected());
        assert!(!SsoError::Unavailable("invalid_grant".to_owned()).is_user_rejected());
    }
}
