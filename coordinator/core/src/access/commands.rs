//! Commands that grant, renew and revoke access.

use super::types::Token;
use crate::audit::Record;
use crate::notifications::ChannelOwner;
use crate::schedules::{ScheduleKey, SchedulePause};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{
    DEPLOYMENTS_LEVEL, INTEGRITY_LEVEL, INVITATIONS_LEVEL, LEADER, PEOPLE_LEVEL,
    PROVISIONING_LEVEL, Role, TenantName, UserName,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Give a token a new expiry time. Its secret stays the same.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RenewToken {
    pub id: String,
    pub expires_us: u64,
}

impl CommandHandler for RenewToken {
    fn feature_level(&self) -> u32 {
        INTEGRITY_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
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
                Rejection::new(
                    RejectionKind::Conflict,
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
    pub user: UserName,
    pub tenant: TenantName,
}

impl RevokeAccess {
    /// Whether `user` of `tenant` is the user being removed. For an SSO account, the tenant is ignored.
    pub fn applies_to(&self, state: &State, user: &UserName, tenant: &TenantName) -> bool {
        *user == self.user && (*tenant == self.tenant || state.account(user).is_ok())
    }

    pub fn tokens(&self, state: &State, now_us: u64) -> Vec<String> {
        state.tokens_revoked_with(&self.user, now_us, &|token| {
            let is_own =
                token.role.is_user_role() && self.applies_to(state, &token.user, &token.tenant);
            is_own
                || token
                    .granted_by()
                    .is_some_and(|one| self.applies_to(state, &one.user, &one.tenant))
        })
    }

    pub fn schedules(&self, state: &State) -> Vec<ScheduleKey> {
        let all = state.schedules();
        let owned = all.filter(|(_, one)| self.applies_to(state, &one.owner, &one.owners_tenant));
        owned.map(|(key, _)| key).collect()
    }
}

impl CommandHandler for RevokeAccess {
    fn feature_level(&self) -> u32 {
        INTEGRITY_LEVEL
    }

    fn apply(&self, state: &mut State, actor: &str) -> ApplyResult {
        let tokens = self.tokens(state, state.time_us);
        state.revoke_tokens(&tokens);
        state.end_memberships(&self.user, &self.tenant);
        if state.account(&self.user).is_ok() {
            state.end_access(&self.user, None)?;
        }
        for key in self.schedules(state) {
            let schedule = state.schedule_mut(&key)?;
            schedule.drop_pending("its owner was removed");
            // Attribute the pause to the leader. That raises an alert asking the tenant to give the schedule a new
            // owner.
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
        let mut events = vec![Event::SettingsChanged, Event::ScheduleChanged];
        let owned = state
            .workspaces
            .values()
            .filter(|one| self.applies_to(state, &one.user, &one.tenant));
        let live: Vec<_> = owned
            .filter_map(|one| Some(state.workspace_run(one)?.id))
            .collect();
        for run in live {
            events.extend(state.cancel(run, actor, Some("its owner was removed".to_owned()))?);
        }
        Ok(events)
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

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateToken {
    /// Hex-encoded BLAKE3 hash of the token's secret.
    pub hash: String,
    /// The token's user, tenant, role and expiry.
    pub token: Token,
}

impl CommandHandler for CreateToken {
    fn feature_level(&self) -> u32 {
        let is_newer = self.token.role == Role::Gateway || self.token.created_by.is_some();
        match self.token.role {
            Role::Auditor => platform_spec::QUOTAS_LEVEL,
            Role::Provisioner => PROVISIONING_LEVEL,
            _ if self.token.grantor.is_some() => INTEGRITY_LEVEL,
            Role::Invitation => INVITATIONS_LEVEL,
            _ if is_newer => DEPLOYMENTS_LEVEL,
            _ => 1,
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.create_token(&self.hash, &self.token)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.id.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("user", &self.token.user)
            .with("tenant", &self.token.tenant)
            .with("role", self.token.role.as_str())
            .with("expires_us", &self.token.expires_us)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeToken {
    pub id: String,
}

impl CommandHandler for RevokeToken {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.revoke_token(&self.id)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.id.clone()
    }
}

/// Accept an invitation and create a token for the new user.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AcceptInvitation {
    pub invitation: String,
    /// Hex-encoded BLAKE3 hash of the new token's secret.
    pub hash: String,
    /// The new token. Its tenant and role are those that the invitation offers.
    pub token: Token,
}

impl CommandHandler for AcceptInvitation {
    fn feature_level(&self) -> u32 {
        INVITATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.accept_invitation(&self.invitation, &self.hash, &self.token)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.id.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("invitation", &self.invitation)
            .with("user", &self.token.user)
            .with("expires_us", &self.token.expires_us)
    }
}

/// Record a login in the audit log. Changes no other state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteLogin {
    pub user: UserName,
}

impl CommandHandler for NoteLogin {
    fn feature_level(&self) -> u32 {
        INVITATIONS_LEVEL
    }

    fn apply(&self, _state: &mut State, _actor: &str) -> ApplyResult {
        Ok(vec![Event::LoggedIn])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }
}

/// Record when tokens were last used. This command changes no permissions, so it is not audited.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteTokenUses {
    /// Time of the last use, by id of the token.
    pub used_us: BTreeMap<String, u64>,
}

impl CommandHandler for NoteTokenUses {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        for token in state.tokens.values() {
            if let Some(used_us) = self.used_us.get(&token.id) {
                let stored_us = state.token_uses.entry(token.id.clone()).or_default();
                *stored_us = (*stored_us).max(*used_us);
            }
        }
        Ok(Vec::new())
    }

    fn subject(&self, _events: &[Event]) -> String {
        String::new()
    }
}
