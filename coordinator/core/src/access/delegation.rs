//! Delegated tokens: invitations, and tokens not created by a platform administrator.
//!
//! A delegated token is valid only while its grantor (the user who created it) has the required rights. Those rights
//! can expire without a log entry, so they are checked on every use. Revoking a token also revokes the tokens that
//! depend on it, so that they stay invalid if the grantor regains access.

use super::types::{Grantor, Token};
use crate::state::State;
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{INTEGRITY_LEVEL, Role, UserName, tenant_of, without_tenant};

/// Maximum length of a chain of tokens in which each created the next. The whole chain is checked on every request.
const MAX_DEPTH: usize = 8;
/// Maximum number of valid tokens that one user may have delegated.
const MAX_DELEGATED: usize = 1_000;

/// Selects tokens to treat as revoked.
type RevokedFilter<'a> = &'a dyn Fn(&Token) -> bool;

impl Token {
    /// Returns the user who delegated this token. Older invitations record that user only in `created_by`.
    pub fn granted_by(&self) -> Option<Grantor> {
        if self.grantor.is_some() || self.role != Role::Invitation {
            return self.grantor.as_deref().cloned();
        }
        let creator = self.created_by.as_deref()?;
        Some(Grantor {
            user: UserName::new(without_tenant(creator).strip_prefix("user:")?).ok()?,
            tenant: tenant_of(creator).unwrap_or_else(|| self.tenant.clone()),
            role: Role::TenantAdmin,
            parent: None,
        })
    }

    /// If a member or viewer created this token for a service (under another user name), returns that creator.
    pub fn service_owner(&self) -> Option<&UserName> {
        let grantor = self.grantor.as_ref()?;
        (grantor.role < Role::TenantAdmin && grantor.user != self.user).then_some(&grantor.user)
    }
}

impl State {
    pub fn token(&self, id: &str) -> Result<&Token, Rejection> {
        self.token_entry(id).map(|(_, token)| token)
    }

    /// The token with this id, and the hash of its secret.
    pub fn token_entry(&self, id: &str) -> Result<(&String, &Token), Rejection> {
        let found = self.tokens.iter().find(|(_, token)| token.id == id);
        found.ok_or_else(|| {
            Rejection::new(
                RejectionKind::NotFound,
                format!("token {id:?} does not exist"),
            )
            .hint("see the tokens with: platform tokens list")
        })
    }

    /// Whether the token grants access at `now_us`.
    pub fn is_valid(&self, token: &Token, now_us: u64) -> bool {
        token.is_active(now_us)
            && !self.awaits_confirmation(token, now_us)
            && self.is_backed(token, now_us, &|_| false)
    }

    /// Whether the user who delegated this token, if any, still has the rights that the token depends on.
    fn is_backed(&self, token: &Token, now_us: u64, revoked: RevokedFilter<'_>) -> bool {
        let Some(grantor) = token.granted_by() else {
            return true;
        };
        // A token created for another user name becomes invalid once that name is linked to an SSO account.
        if token.role.is_user_role()
            && grantor.user != token.user
            && self.directory.has_name(&token.user)
        {
            return false;
        }
        let is_live = |one: &Token| one.is_active(now_us) && !revoked(one);
        let role = match &grantor.parent {
            Some(hash) => {
                let parent = self.tokens.get(hash).filter(|one| is_live(one));
                parent
                    .filter(|one| self.is_backed(one, now_us, revoked))
                    .map(|one| one.role)
            }
            // Derive the grantor's role only from non-delegated tokens, so that delegated tokens cannot sustain each
            // other.
            None => self.role_with_filter(&grantor.user, &grantor.tenant, now_us, &|one| {
                one.grantor.is_none() && is_live(one)
            }),
        };
        let in_scope = self.is_in_subtree(&token.tenant, &grantor.tenant);
        role.is_some_and(|role| {
            role == Role::PlatformAdmin || in_scope && role.includes(grantor.role)
        })
    }

    /// Returns `token`, then the delegated token that created it, and so on up the chain.
    pub fn token_chain<'a>(&'a self, token: &'a Token) -> impl Iterator<Item = &'a Token> {
        std::iter::successors(Some(token), |one| {
            self.tokens.get(one.grantor.as_ref()?.parent.as_ref()?)
        })
    }

    /// Returns the actors who may know this token's secret: its creator and the creators of its possible parent tokens.
    pub(crate) fn creators_of(&self, token: &Token) -> Vec<String> {
        let mut tokens: Vec<&Token> = self.token_chain(token).collect();
        if let Some(root) = tokens.last().copied().and_then(|one| one.grantor.as_ref()) {
            let own = self.tokens_of(&root.user);
            tokens.extend(own.filter(|one| one.tenant == root.tenant && one.grantor.is_none()));
        }
        tokens
            .iter()
            .filter_map(|one| one.created_by.clone())
            .collect()
    }

    /// Returns the IDs of the tokens that match `revoked`, plus any tokens delegated by `user` that depend on those.
    pub fn tokens_revoked_with(
        &self,
        user: &UserName,
        now_us: u64,
        revoked: RevokedFilter<'_>,
    ) -> Vec<String> {
        // A suspension must revoke nothing, so use the rights that the user had just before it.
        let now_us = now_us.min(self.suspends_us(user).unwrap_or(u64::MAX) - 1);
        let is_orphan = |token: &Token| {
            let mut grantors = self.token_chain(token).filter_map(Token::granted_by);
            grantors.any(|grantor| grantor.user == *user) && !self.is_backed(token, now_us, revoked)
        };
        let tokens = self.tokens.values().filter(|token| !token.revoked);
        let ending = tokens.filter(|token| revoked(token) || is_orphan(token));
        ending.map(|token| token.id.clone()).collect()
    }

    pub(super) fn revoke_tokens(&mut self, ids: &[String]) {
        for token in self.tokens.values_mut() {
            token.revoked |= ids.contains(&token.id);
        }
    }

    /// Revokes the tokens that `user` delegated but no longer has the rights to grant.
    pub(crate) fn revoke_orphans(&mut self, user: &UserName) {
        if self.rules() >= INTEGRITY_LEVEL {
            let orphans = self.tokens_revoked_with(user, self.time_us, &|_| false);
            self.revoke_tokens(&orphans);
        }
    }

    /// Checks the delegation rules for a new token. Tokens in older log entries have no grantor, and always pass.
    pub(super) fn check_delegation(&self, token: &Token) -> Result<(), Rejection> {
        if token.role.is_user_role() {
            self.check_user_name(token)?;
        }
        let Some(grantor) = &token.grantor else {
            return Ok(());
        };
        let user = &grantor.user;
        ensure(self.is_backed(token, self.time_us, &|_| false), || {
            Rejection::refused(format!(
                "{user} no longer has the permissions that this token would grant"
            ))
        })?;
        ensure(self.token_chain(token).count() <= MAX_DEPTH, || {
            Rejection::refused(format!(
                "your token was delegated {MAX_DEPTH} times, which is the limit"
            ))
            .hint("use the token that you first logged in with")
        })?;
        let live = self
            .tokens
            .values()
            .filter(|one| one.is_active(self.time_us));
        let grantors = live.filter_map(|one| one.grantor.as_ref());
        let count = grantors
            .filter(|one| one.user == *user && one.tenant == grantor.tenant)
            .count();
        ensure(count < MAX_DELEGATED, || {
            Rejection::refused(format!(
                "{user} has created {count} valid tokens, which is the limit"
            ))
            .hint("revoke unused tokens; find them with: platform tokens list")
        })
    }

    /// Rejects a token that would let one user impersonate another.
    fn check_user_name(&self, token: &Token) -> Result<(), Rejection> {
        let (name, grantor) = (&token.user, token.grantor.as_deref());
        if grantor.is_some_and(|one| one.user == *name && one.tenant == token.tenant) {
            return Ok(());
        }
        let taken = |message: String| Rejection::new(RejectionKind::Conflict, message);
        for known in self
            .tokens_of(name)
            .filter(|one| one.tenant == token.tenant && !one.revoked)
        {
            if let Some(owner) = known.service_owner()
                && grantor.is_none_or(|one| one.user != *owner)
            {
                return Err(
                    taken(format!("{owner} uses the name {name} for a service")).hint(format!(
                        "choose another name with --user, or ask the owner to revoke {}",
                        known.id
                    )),
                );
            }
        }
        let Some(grantor) = grantor else {
            return Ok(());
        };
        let mut same_name = self.tokens_of(name);
        let is_free = if grantor.role == Role::TenantAdmin {
            // Forbid a platform administrator's or auditor's name, because runs and schedules get their rights from it.
            same_name.all(|one| !matches!(one.role, Role::PlatformAdmin | Role::Auditor))
        } else {
            let is_service = |one: &Token| {
                let mut owners = self.token_chain(one).filter_map(Token::service_owner);
                owners.any(|owner| *owner == grantor.user || one.tenant != token.tenant)
            };
            same_name.all(is_service) && !self.roster.people.contains_key(name)
        };
        ensure(is_free && !self.directory.has_name(name), || {
            taken(format!("the name {name} belongs to another user"))
                .allowed("your own name, or an unused name for a service")
                .hint("leave out --user, or choose another name")
        })
    }
}
