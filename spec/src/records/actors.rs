//! Actor strings in the Raft log and audit log. A user is `user:ana@nlp`, since names are unique only per tenant.
//! Entries written before feature level `ACTORS_LEVEL` keep the form `user:ana`.

use crate::{TenantName, UserName};

/// Name under which the leading coordinator's own actions are logged.
pub const LEADER: &str = "leader";

pub fn user_actor(user: &UserName, tenant: &TenantName) -> String {
    format!("user:{user}@{tenant}")
}

/// Strips the `@tenant` suffix, if any.
pub fn without_tenant(actor: &str) -> &str {
    actor.split_once('@').map_or(actor, |(user, _)| user)
}

/// Returns the tenant in an actor string, if any.
pub fn tenant_of(actor: &str) -> Option<TenantName> {
    let (_, tenant) = actor.split_once('@')?;
    TenantName::new(tenant).ok()
}

pub fn has_tenant(actor: &str) -> bool {
    actor.contains('@')
}

/// Returns whether two actors may be the same. Compares only the names if either lacks a tenant.
pub fn may_be_same_actor(a: &str, b: &str) -> bool {
    if has_tenant(a) && has_tenant(b) {
        a == b
    } else {
        without_tenant(a) == without_tenant(b)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_comparison_ignores_tenant_unless_both_identities_have_one() {
        let actor = |tenant: &str| {
            let user = UserName::new("ana").expect("valid user name");
            user_actor(&user, &TenantName::new(tenant).expect("valid tenant name"))
        };
        assert_eq!(actor("nlp"), "user:ana@nlp");
        assert_eq!(tenant_of(&actor("nlp")), TenantName::new("nlp").ok());
        assert_eq!(tenant_of("user:ana"), None);
        for (a, b, is_same) in [
            ("user:ana@nlp", "user:ana@nlp", true),
            ("user:ana@nlp", "user:ana@vision", false),
            ("user:ana@nlp", "user:ana", true),
            ("user:ana", "user:ana", true),
            ("user:ana", "user:anabel", false),
            ("user:ana@nlp", "user:bob", false),
            ("agent:node-1", "agent:node-1", true),
        ] {
            assert_eq!(may_be_same_actor(a, b), is_same, "{a} {b}");
            assert_eq!(may_be_same_actor(b, a), is_same, "{b} {a}");
        }
    }
}
