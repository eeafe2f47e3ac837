//! Creates and revokes tokens, and accepts invitations.

use super::types::Token;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{INTEGRITY_LEVEL, Role};

impl State {
    pub(crate) fn create_token(&mut self, hash: &str, token: &Token) -> ApplyResult {
        self.admission_context(&token.tenant)?;
        self.check_account_token(token)?;
        self.check_delegation(token)?;
        if self.tokens.contains_key(hash) || self.tokens.values().any(|known| known.id == token.id)
        {
            return Err(Rejection::new(
                RejectionKind::Conflict,
                format!("token {} already exists", token.id),
            ));
        }
        let token = Token {
            created_us: self.time_us,
            ..token.clone()
        };
        self.tokens.insert(hash.to_owned(), token);
        Ok(vec![Event::SettingsChanged])
    }

    /// Creates a token for an invitee. The chosen user name must be unused, to prevent account takeover.
    pub(super) fn accept_invitation(
        &mut self,
        invitation: &str,
        hash: &str,
        token: &Token,
    ) -> ApplyResult {
        let mut known = self.tokens.values();
        let invitation = known.find(|known| {
            known.id == invitation
                && known.role == Role::Invitation
                && known.is_active(self.time_us)
        });
        let invitation = invitation
            .filter(|one| self.rules() < INTEGRITY_LEVEL || self.is_valid(one, self.time_us));
        let Some(invitation) = invitation else {
            return Err(Rejection::new(
                RejectionKind::NotFound,
                "the invitation has expired or was revoked",
            )
            .hint("ask your team for a new one: platform invite"));
        };
        let is_taken =
            |known: &Token| known.user == token.user && known.tenant == invitation.tenant;
        if self.directory.has_name(&token.user) {
            let taken = format!("user {} logs in through SSO", token.user);
            return Err(Rejection::new(RejectionKind::Conflict, taken)
                .hint("choose another name with --user; if it is you: platform login"));
        }
        if self.tokens.values().any(is_taken) || self.has_user(&token.user, &invitation.tenant) {
            let taken = format!(
                "tenant {} already has a user named {}",
                invitation.tenant, token.user
            );
            return Err(Rejection::new(RejectionKind::Conflict, taken).hint(
                "choose another name with --user; if it is you, ask an administrator for a token",
            ));
        }
        let token = Token {
            tenant: invitation.tenant.clone(),
            role: Role::Member,
            created_by: invitation.created_by.clone(),
            ..token.clone()
        };
        self.create_token(hash, &token)
    }

    pub(super) fn revoke_token(&mut self, id: &str) -> ApplyResult {
        let user = self.token(id)?.user.clone();
        self.revoke_tokens(&[id.to_owned()]);
        self.revoke_orphans(&user);
        Ok(vec![Event::SettingsChanged])
    }
}
