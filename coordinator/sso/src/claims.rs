//! Extracts the user's identity from provider-specific claims.

use crate::ClientRegistration;
use crate::SsoError::{self, Invalid};
use serde_json::Value;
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

/// Reads the id of a user or group, which some providers send as a number.
pub(crate) fn identifier(value: &Value) -> Option<String> {
    let text = value.as_str().map(str::to_owned);
    text.or_else(|| value.as_u64().map(|number| number.to_string()))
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
        let text = identifier(claim(claims, name)?)?;
        let is_plain = (1..=255).contains(&text.len()) && !text.chars().any(char::is_control);
        is_plain.then_some(text)
    };
    let groups_claim = &registration.groups_claim;
    let is_omitted = claims["_claim_names"].get(groups_claim).is_some()
        || groups_claim == "groups" && claims.get("hasgroups").is_some_and(|has| *has != false);
    let groups: BTreeSet<String> = match claim(claims, groups_claim) {
        None | Some(Value::Null) if is_omitted => {
            return Err(Invalid(format!(
                "the provider left out the claim {groups_claim:?}, as Entra ID does for too many groups (over 200); \
                 configure it to send only the groups that are assigned to the application"
            )));
        }
        // Accept a missing claim (a user without groups) and a plain string (how some providers send one group).
        None | Some(Value::Null) => BTreeSet::new(),
        Some(Value::String(group)) => BTreeSet::from([group.clone()]),
        Some(Value::Array(groups)) if groups.len() <= MAX_GROUPS => {
            groups.iter().filter_map(identifier).collect()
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
    use serde_json::json;

    fn registration(groups_claim: &str) -> ClientRegistration {
        ClientRegistration {
            user_claim: "preferred_username".to_owned(),
            groups_claim: groups_claim.to_owned(),
            ..ClientRegistration::default()
        }
    }

    #[test]
    fn parses_provider_specific_group_claims() {
        let claims = json!({
            "sub": "1", "groups": ["a", "b"], "one": "a", "realm_access": {"roles": ["c"]},
            "https://example.com/groups": ["d"], "many": vec!["x"; MAX_GROUPS + 1], "odd": 7,
            "ids": [7, "8"], "_claim_names": {"elsewhere": "src1"},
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
            ("ids", Some("7 8")),
            ("elsewhere", None),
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
}
