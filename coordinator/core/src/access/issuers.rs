//! Follows a token to the people who issued it and so could use it, to prevent self-approval under another name.
//!
//! Platform administrators do not count. Without SSO, everybody's access goes back to one of them.

use super::types::Token;
use crate::runs::Run;
use crate::state::State;
use platform_spec::{Role, RunId, UserName, may_be_same_actor, user_actor, without_tenant};
use std::collections::BTreeSet;

impl State {
    /// Returns the actors who issued the token with this id, directly or through other tokens.
    pub(crate) fn token_issuers(&self, id: &str) -> BTreeSet<String> {
        let mut issuers = BTreeSet::new();
        let mut pending = Vec::from_iter(self.token(id).ok());
        if let Some(run) = self.run_of_token(id) {
            // A run does not record which token submitted it, so it may have been any of its user's.
            let submitter = user_actor(&run.user, run.submitter_tenant());
            pending.extend(self.tokens_of_actor(&submitter, Role::Member));
            pending.extend(self.home_tokens(&submitter));
            issuers.insert(submitter);
        }

        let mut visited = BTreeSet::new();
        while let Some(token) = pending.pop() {
            if visited.insert(&token.id)
                && let Some((issuer, parents)) = self.direct_issuer(token)
            {
                pending.extend(self.home_tokens(&issuer));
                issuers.insert(issuer);
                pending.extend(parents);
            }
        }
        issuers
    }

    /// Whether two actors may be one person. An SSO user stays the same person in another tenant.
    pub(crate) fn may_be_same_person(&self, a: &str, b: &str) -> bool {
        let has_account = || user_of(a).is_some_and(|user| self.account(&user).is_ok());
        may_be_same_actor(a, b)
            || without_tenant(a) == without_tenant(b) && has_account()
            || self.are_linked_by_membership(a, b)
    }

    /// The id of a run's token is `RUN/EPOCH`.
    pub(crate) fn run_of_token(&self, id: &str) -> Option<&Run> {
        let run: RunId = id.split_once('/')?.0.parse().ok()?;
        self.runs.get(&run)
    }

    /// Returns who issued a token, and the tokens with which they may have done so.
    fn direct_issuer(&self, token: &Token) -> Option<(String, Vec<&Token>)> {
        let Some(grantor) = &token.grantor else {
            // An inviter can accept their own invitation, which yields a member's token without a grantor.
            let inviter = token.created_by.as_ref()?;
            let is_invited = token.role == Role::Member && !self.is_platform_admin_actor(inviter);
            return is_invited.then(|| {
                (
                    inviter.clone(),
                    self.tokens_of_actor(inviter, Role::TenantAdmin),
                )
            });
        };

        let issuer = user_actor(&grantor.user, &grantor.tenant);
        let parents = match &grantor.parent {
            Some(hash) => Vec::from_iter(self.tokens.get(hash)),
            None => {
                let mut own = self.tokens_of_actor(&issuer, grantor.role);
                own.retain(|token| token.grantor.is_none());
                own
            }
        };
        Some((issuer, parents))
    }

    /// False if the actor also has a tenant-admin's token, as a demoted administrator or a namesake does.
    fn is_platform_admin_actor(&self, actor: &str) -> bool {
        let tokens = self.tokens_of_actor(actor, Role::TenantAdmin);
        if tokens.iter().any(|token| token.role == Role::TenantAdmin) {
            return false;
        }

        let account_role = user_of(actor).and_then(|user| Some(self.account(&user).ok()?.role));
        account_role == Some(Role::PlatformAdmin) || !tokens.is_empty()
    }

    /// Includes revoked and expired tokens.
    fn tokens_of_actor(&self, actor: &str, min_role: Role) -> Vec<&Token> {
        self.tokens
            .values()
            .filter(|token| token.role.is_user_role() && token.role.includes(min_role))
            .filter(|token| may_be_same_actor(&user_actor(&token.user, &token.tenant), actor))
            .collect()
    }
}

fn user_of(actor: &str) -> Option<UserName> {
    UserName::new(without_tenant(actor).strip_prefix("user:")?).ok()
}
