//! How the log, the audit and what they leave behind name a user: `user:ana@nlp`, for users of two tenants may have one
//! name. Until the feature level `ACTORS_LEVEL` it was `user:ana`, and what was written then stays.

use crate::{TenantName, UserName};

/// The actor of what the leader does by itself.
pub const LEADER: &str = "leader";

/// The actor of a user's entries.
pub fn user_actor(user: &UserName, tenant: &TenantName) -> String {
    format!("user:{user}@{tenant}")
}

/// An actor without the tenant that it may name.
pub fn without_tenant(actor: &str) -> &str {
    actor.split_once('@').map_or(actor, |(user, _)| user)
}

/// The tenant that an actor names.
pub fn tenant_of(actor: &str) -> Option<TenantName> {
    let (_, tenant) = actor.split_once('@')?;
    TenantName::new(tenant).ok()
}

/// Whether an actor says of which tenant it is.
pub fn has_tenant(actor: &str) -> bool {
    actor.contains('@')
}

/// Whether two actors may be one: where either does not say its tenant, their names decide.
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
    fn actors_compare_tenants_only_when_both_have_one() {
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
