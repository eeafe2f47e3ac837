//! Commands that extend or end access: renewing a token, and revoking everything that a person has.

use super::{Applied, Record};
use crate::model::{ChannelOwner, LEADER, Role, SchedulePause, TenantName, Token, UserName};
use crate::policy::{Refusal, RefusalKind, ensure};
use crate::state::{Event, Outcome, ScheduleKey, State};
use platform_spec::INTEGRITY_LEVEL;
use serde::{Deserialize, Serialize};

/// Give a token a new expiry time. Its secret stays the same.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RenewToken {
    /// Id of the token.
    pub id: String,
    /// New expiry time.
    pub expires_us: u64,
}

impl Applied for RenewToken {
    fn feature_level(&self) -> u32 {
        INTEGRITY_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let (hash, token) = state.token_entry(&self.id)?;
        let account = state.account(&token.user);
        let is_session = account.is_ok_and(|account| account.sessions.contains_key(hash));
        let renewed = Token {
            expires_us: Some(self.expires_us),
            ..token.clone()
        };
        for (applies, reason) in [
            (token.revoked, "it is revoked"),
            (token.expires_us.is_none(), "it never expires"),
            (token.role == Role::Invitation, "it is an invitation"),
            (is_session, "single sign-on renews it"),
            (
                self.expires_us <= state.time_us,
                "the new expiry time has passed",
            ),
            (
                !state.is_valid(&renewed, state.time_us),
                "its owner has no access",
            ),
        ] {
            ensure(!applies, || {
                Refusal::new(
                    RefusalKind::Conflict,
                    format!("{} cannot be renewed: {reason}", self.id),
                )
            })?;
        }
        let hash = hash.clone();
        state.tokens.insert(hash, renewed);
        Ok(vec![Event::SettingsChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.id.clone()
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with("expires_us", &self.expires_us)
    }
}

/// Revoke a person's tokens, sessions and invitations, pause their schedules and remove their notification channels.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeAccess {
    /// User name.
    pub user: UserName,
    /// The user's tenant.
    pub tenant: TenantName,
}

impl RevokeAccess {
    /// Whether this user is the person. The name of an SSO account means one person in every tenant.
    pub fn concerns(&self, state: &State, user: &UserName, tenant: &TenantName) -> bool {
        *user == self.user && (*tenant == self.tenant || state.account(user).is_ok())
    }

    /// Ids of the tokens and invitations to revoke.
    pub fn tokens(&self, state: &State, now_us: u64) -> Vec<String> {
        state.tokens_ending_with(&self.user, now_us, &|token| {
            let is_own =
                token.role.is_a_users() && self.concerns(state, &token.user, &token.tenant);
            is_own
                || token
                    .granted_by()
                    .is_some_and(|one| self.concerns(state, &one.user, &one.tenant))
        })
    }

    /// The schedules to pause.
    pub fn schedules(&self, state: &State) -> Vec<ScheduleKey> {
        let all = state.schedules();
        let owned = all.filter(|(_, one)| self.concerns(state, &one.owner, &one.owners_tenant));
        owned.map(|(key, _)| key).collect()
    }
}

impl Applied for RevokeAccess {
    fn feature_level(&self) -> u32 {
        INTEGRITY_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let tokens = self.tokens(state, state.time_us);
        state.revoke_tokens(&tokens);
        if state.account(&self.user).is_ok() {
            state.end_access(&self.user, None)?;
        }
        for key in self.schedules(state) {
            let schedule = state.schedule_mut(&key)?;
            schedule.drop_due("its owner was removed");
            // A pause by the leader raises an alert, which asks the tenant to take the schedule over.
            schedule.paused.get_or_insert_with(|| SchedulePause {
                by: LEADER.to_owned(),
                reason: Some(format!("its owner {} was removed", self.user)),
            });
        }
        let owner = ChannelOwner::User(self.user.clone(), self.tenant.clone());
        state
            .notifications
            .channels
            .retain(|channel| channel.key.owner != owner);
        Ok(vec![Event::SettingsChanged, Event::ScheduleChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}@{}", self.user, self.tenant)
    }

    fn record(&self, before: &State) -> Record {
        let schedules: Vec<String> = self
            .schedules(before)
            .iter()
            .map(ToString::to_string)
            .collect();
        Record::default()
            .with("schedules", &schedules)
            .with_list("tokens", self.tokens(before, before.time_us))
    }
}
