//! Limits how long access lasts without a confirmation from the provider. The next confirmation restores it.

use crate::access::Token;
use crate::state::State;
use platform_spec::{OPERATIONS_LEVEL, SsoOptions, UserName};

impl State {
    /// Gives existing accounts the full limit after the upgrade that introduces it.
    pub(crate) fn start_confirmation_limit(&mut self, level: u32) {
        if self.rules() < OPERATIONS_LEVEL && level >= OPERATIONS_LEVEL {
            let has_accounts = !self.directory.accounts.is_empty();
            self.directory.limited_since_us = has_accounts.then_some(self.time_us);
        }
    }

    /// Returns when all access of an SSO user is suspended, unless the provider confirms them first.
    pub fn suspends_us(&self, user: &UserName) -> Option<u64> {
        let confirmed_us = self.directory.accounts.get(user)?.confirmed_us;
        let since_us = confirmed_us.max(self.directory.limited_since_us.unwrap_or(0));
        let options = self.directory.extension.as_ref().map(|one| &one.options);
        let limit_ms = SsoOptions::unconfirmed_limit_ms(options.unwrap_or(&SsoOptions::default()));
        (self.rules() >= OPERATIONS_LEVEL).then_some(since_us + limit_ms * 1000)
    }

    pub(super) fn is_suspended(&self, user: &UserName, now_us: u64) -> bool {
        self.suspends_us(user).is_some_and(|at_us| at_us <= now_us)
    }

    /// Whether a token in an SSO user's name is suspended. If the provider declines the user, it expires like a login.
    pub(crate) fn awaits_confirmation(&self, token: &Token, now_us: u64) -> bool {
        // Exempt the non-expiring token in the coordinator's data folder, which gives access when SSO is broken.
        let applies = token.role.is_user_role() && token.expires_us.is_some();
        let account = self.directory.accounts.get(&token.user).filter(|_| applies);
        let Some((account, settings)) = account.zip(self.directory.settings.as_ref()) else {
            return false;
        };
        let is_declined = account.failure.as_ref().is_some_and(|one| one.declined);
        is_declined && account.confirmed_us + settings.token_life_ms * 1000 <= now_us
            || self.is_suspended(&token.user, now_us)
    }
}
