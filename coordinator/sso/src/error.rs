//! Errors from the provider, and what a failed refresh says about the user.
//!
//! Providers use OAuth's error codes loosely. Revoking tokens cannot be undone, so only an unambiguous error does it.

/// A failure to authenticate a user with the provider.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SsoError {
    #[error("the provider rejected the request: {code}{}", if description.is_empty() { String::new() } else { format!(" ({description})") })]
    Rejected {
        /// HTTP status. Absent if the error came with a browser redirect.
        status: Option<u16>,
        /// The error code, such as `invalid_grant`.
        code: String,
        /// The provider's explanation. It may be empty.
        description: String,
    },
    /// A URL or a response failed validation.
    #[error("{0}")]
    Invalid(String),
    /// The provider is unreachable, overloaded or returned a server error.
    #[error("{0}")]
    Unavailable(String),
}

/// What a failed refresh says about the user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The provider no longer accepts the user or their refresh token.
    Revoked,
    /// The provider declined to confirm the user, who may or may not have left.
    Declined,
    /// Nothing: the provider is down, or does not accept the platform's client.
    Unrelated,
}

impl SsoError {
    /// Creates an OAuth error. Truncates the strings and strips control characters, since they are logged and shown.
    pub fn rejected(status: Option<u16>, code: &str, description: &str) -> Self {
        let sanitize = |text: &str| {
            let printable = text.chars().filter(|letter| !letter.is_control());
            printable.take(300).collect()
        };
        Self::Rejected {
            status,
            code: sanitize(code),
            description: sanitize(description),
        }
    }

    /// Interprets the token endpoint's response to a refresh.
    pub(crate) fn verdict(&self) -> Verdict {
        let Self::Rejected {
            status,
            code,
            description,
        } = self
        else {
            return Verdict::Unrelated;
        };
        let text = description.to_lowercase().replace('_', " ");
        let mentions = |words: &[&str]| words.iter().any(|word| text.contains(word));
        let blames_client = mentions(&[
            "client secret",
            "client credentials",
            "client authentication",
        ]);
        let blames_token =
            mentions(&["refresh token"]) && mentions(&["invalid", "expired", "revoked", "claimed"]);
        match (code.as_str(), status) {
            // Dex responds like this both when a user is missing from LDAP and when LDAP is down.
            (_, Some(500..)) => Verdict::Declined,
            _ if blames_client => Verdict::Unrelated,
            (
                "invalid_client"
                | "unauthorized_client"
                | "unsupported_grant_type"
                | "invalid_scope",
                _,
            ) => Verdict::Unrelated,
            ("invalid_grant", _) => Verdict::Revoked,
            // Dex reports a revoked token as `invalid_request`.
            _ if blames_token => Verdict::Revoked,
            // Auth0 reports a wrong client secret as 401 `access_denied`.
            (_, Some(401)) => Verdict::Unrelated,
            ("access_denied", _) if mentions(&["user", "account"]) => Verdict::Revoked,
            _ => Verdict::Declined,
        }
    }

    /// Whether the request might succeed with another client authentication method.
    pub(crate) fn may_be_client_auth(&self) -> bool {
        let Self::Rejected { status, code, .. } = self else {
            return false;
        };
        let is_candidate = matches!(
            (code.as_str(), status),
            (
                "invalid_client" | "unauthorized_client" | "invalid_request",
                Some(..500)
            ) | ("access_denied" | "unauthorized", Some(401))
        );
        is_candidate && self.verdict() != Verdict::Revoked
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_control_characters() {
        let rejected = SsoError::rejected(None, "invalid_grant", "user\u{1b} is\n disabled");
        assert_eq!(
            rejected.to_string(),
            "the provider rejected the request: invalid_grant (user is disabled)"
        );
    }
}
