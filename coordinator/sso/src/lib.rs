//! The platform's client of an OpenID Connect provider: authorization code with PKCE, device code, and refresh.
//!
//! It stores nothing and decides nothing about access: it reports who the provider says a person is. `openidconnect`
//! verifies ID tokens. The requests are made here, because that crate's device flow blocks until the person has answered,
//! and a coordinator must not hold a login in memory.

mod claims;
mod provider;
mod requests;

pub use claims::SsoIdentity;
pub use provider::{CodeSecrets, DeviceLogin, DevicePoll, Grant, Provider, RefreshOutcome};
pub use requests::{check_issuer, check_public_url};

/// How the platform is registered at the provider, and how it reads the provider's claims.
pub struct ClientRegistration {
    /// The issuer URL, exactly as the provider writes it.
    pub issuer: String,
    /// Client id.
    pub client_id: String,
    /// Client secret. Absent for a public client.
    pub client_secret: Option<String>,
    /// The one address to which the provider sends browsers back.
    pub redirect_url: String,
    /// Scopes besides `openid`.
    pub scopes: Vec<String>,
    /// The `prompt` parameter of a login in a browser. Empty: none.
    pub prompt: String,
    /// The claim that suggests a user name.
    pub user_claim: String,
    /// The claim that lists groups.
    pub groups_claim: String,
}

/// Why the provider has not identified a person.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SsoError {
    /// The provider answered with an OAuth error.
    #[error("the provider rejected the request: {code}{}", if description.is_empty() { String::new() } else { format!(" ({description})") })]
    Rejected {
        /// The error code, such as `invalid_grant`.
        code: String,
        /// The provider's explanation. It may be empty.
        description: String,
    },
    /// An address or an answer fails a check.
    #[error("{0}")]
    Invalid(String),
    /// The provider did not answer, or has failed.
    #[error("{0}")]
    Unavailable(String),
}

impl SsoError {
    /// An OAuth error. Its texts are shortened and lose control characters, because they are logged and shown.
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

    /// Whether the provider refuses the person. Other errors, such as an expired client secret, say nothing about them.
    pub fn is_user_rejected(&self) -> bool {
        matches!(self, Self::Rejected { code, .. } if code == "invalid_grant" || code == "access_denied")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_grant_errors_reject_the_user() {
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
