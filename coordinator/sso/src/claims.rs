//! Verifies ID tokens and extracts the user's identity from provider-specific claims.

use crate::ClientRegistration;
use crate::SsoError::{self, Invalid};
use openidconnect::core::{
    CoreGenderClaim, CoreIdTokenVerifier, CoreJsonWebKeySet, CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
};
use openidconnect::{AdditionalClaims, ClientId, IdToken, IssuerUrl, Nonce};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeSet;

/// Maximum groups per user, because the groups are written to the replicated log on every refresh.
const MAX_GROUPS: usize = 1_000;

/// A user's identity as asserted by the provider.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SsoIdentity {
    /// The provider's stable id for the user.
    pub subject: String,
    /// Lowercase user name without a domain. Often chosen by the user, so it must not be trusted.
    pub suggested_name: String,
    /// Email address, unless the provider marks it as unverified.
    pub email: Option<String>,
    pub name: Option<String>,
    pub groups: BTreeSet<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims {
    #[serde(flatten)]
    all: Map<String, Value>,
}

impl AdditionalClaims for OtherClaims {}

type SignedIdToken = IdToken<
    OtherClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

/// Verifies an ID token's signature, issuer, audience, expiry and nonce (if one was sent) and returns its claims.
pub(crate) fn verify(
    registration: &ClientRegistration,
    keys: Value,
    id_token: &str,
    nonce: Option<&str>,
) -> Result<Value, SsoError> {
    let invalid = |error: &dyn std::fmt::Display| {
        Invalid(format!("invalid ID token from the provider: {error}"))
    };
    let keys: CoreJsonWebKeySet = serde_json::from_value(keys).map_err(|error| invalid(&error))?;
    let issuer = IssuerUrl::new(registration.issuer.clone()).map_err(|error| invalid(&error))?;
    let client = ClientId::new(registration.client_id.clone());
    // Omit the client secret, so that only the provider's public-key signatures are accepted, never `none` or HMAC.
    let verifier = CoreIdTokenVerifier::new_public_client(client, issuer, keys).allow_any_alg();
    let signed: SignedIdToken = id_token.parse().map_err(|error| invalid(&error))?;
    let check_nonce = |found: Option<&Nonce>| match nonce {
        Some(sent) if found.is_none_or(|found| found.secret() != sent) => {
            Err("the nonce belongs to another login".to_owned())
        }
        _ => Ok(()),
    };
    let claims = signed.claims(&verifier, check_nonce);
    serde_json::to_value(claims.map_err(|error| invalid(&error))?).map_err(|error| invalid(&error))
}

/// Looks up a claim by name, falling back to a dotted path such as `realm_access.roles`.
pub(crate) fn claim<'a>(claims: &'a Value, name: &str) -> Option<&'a Value> {
    let nested = || {
        name.split('.')
            .try_fold(claims, |outer, key| outer.get(key))
    };
    claims.get(name).or_else(nested)
}

pub(crate) fn parse_identity(
    registration: &ClientRegistration,
    claims: &Value,
) -> Result<SsoIdentity, SsoError> {
    let text = |name: &str| {
        let text = claim(claims, name)?.as_str()?;
        let is_plain = (1..=255).contains(&text.len()) && !text.chars().any(char::is_control);
        is_plain.then(|| text.to_owned())
    };
    let groups_claim = &registration.groups_claim;
    let groups: BTreeSet<String> = match claim(claims, groups_claim) {
        // Accept a missing claim (a user without groups) and a plain string (how some providers send one group).
        None | Some(Value::Null) => BTreeSet::new(),
        Some(Value::String(group)) => BTreeSet::from([group.clone()]),
        Some(Value::Array(groups)) if groups.len() <= MAX_GROUPS => {
            let names = groups.iter().filter_map(Value::as_str);
            names.map(str::to_owned).collect()
        }
        Some(_) => {
            return Err(Invalid(format!(
                "the provider's claim {groups_claim:?} is not a list of up to {MAX_GROUPS} groups"
            )));
        }
    };
    let login = text(&registration.user_claim).or_else(|| text("email"));
    let login = login.unwrap_or_default().to_lowercase();
    let is_unverified = claims["email_verified"] == false || claims["email_verified"] == "false";
    Ok(SsoIdentity {
        subject: text("sub").ok_or_else(|| {
            Invalid("the provider's `sub` claim is missing or invalid".to_owned())
        })?,
        suggested_name: login.split('@').next().unwrap_or_default().to_owned(),
        email: text("email").filter(|_| !is_unverified),
        name: text("name"),
        groups,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
    use serde_json::json;

    fn registration(groups_claim: &str) -> ClientRegistration {
        ClientRegistration {
            issuer: "https://id.example".to_owned(),
            client_id: "platform".to_owned(),
            client_secret: None,
            redirect_url: String::new(),
            scopes: Vec::new(),
            prompt: String::new(),
            user_claim: "preferred_username".to_owned(),
            groups_claim: groups_claim.to_owned(),
        }
    }

    #[test]
    fn parses_provider_specific_group_claims() {
        let claims = json!({
            "sub": "1", "groups": ["a", "b"], "one": "a", "realm_access": {"roles": ["c"]},
            "https://example.com/groups": ["d"], "many": vec!["x"; MAX_GROUPS + 1], "odd": 7,
        });
        let groups = |name| {
            let groups = parse_identity(&registration(name), &claims).ok()?.groups;
            Some(Vec::from_iter(groups).join(" "))
        };
        for (name, expected) in [
            ("groups", Some("a b")),
            ("one", Some("a")),
            ("realm_access.roles", Some("c")),
            ("https://example.com/groups", Some("d")),
            ("absent", Some("")),
            ("many", None),
            ("odd", None),
        ] {
            assert_eq!(groups(name).as_deref(), expected, "{name}");
        }
    }

    #[test]
    fn derives_user_name_and_drops_unverified_email() {
        let read = |claims| parse_identity(&registration("groups"), &claims).unwrap();
        let ana = read(
            json!({"sub": "1", "preferred_username": "Ana.Li@corp.example", "email": "a@corp.example"}),
        );
        assert_eq!(ana.suggested_name, "ana.li");
        assert_eq!(ana.email.as_deref(), Some("a@corp.example"));
        let bob = read(json!({"sub": "2", "email": "bob@corp.example", "email_verified": false}));
        assert_eq!((bob.suggested_name.as_str(), bob.email), ("bob", None));
    }

    #[test]
    fn rejects_id_token_not_signed_by_provider() {
        let part = |value: Value| BASE64_URL_SAFE_NO_PAD.encode(value.to_string());
        let claims = part(json!({
            "iss": "https://id.example", "aud": "platform", "sub": "1", "iat": 1, "exp": 99_999_999_999_u64,
        }));
        for algorithm in ["none", "HS256", "RS256"] {
            let token = format!("{}.{claims}.AAAA", part(json!({"alg": algorithm})));
            let result = verify(&registration("groups"), json!({"keys": []}), &token, None);
            let message = result.unwrap_err().to_string();
            assert!(
                message.contains("Signature verification failed"),
                "{algorithm}: {message}"
            );
        }
    }
}
