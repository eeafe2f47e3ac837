//! Commands for single sign-on: settings, logins, renewals and the end of a person's access.

use super::types::Profile;
use crate::audit::{Record, changes};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{PEOPLE_LEVEL, SignOnSettings, UserName};
use serde::{Deserialize, Serialize};

/// Set the provider and the mapping of groups, or turn sign-on off.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSso {
    /// The version of the policy that was read. These settings count as part of it.
    pub policy_version: u64,
    /// The new settings. Absent: off.
    pub settings: Option<Box<SignOnSettings>>,
    /// The client secret, sealed. Absent: the client has none.
    pub sealed_secret: Option<Vec<u8>>,
}

impl CommandHandler for SetSso {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_sso(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        "policy".to_owned()
    }

    fn record(&self, before: &State) -> Record {
        let is_new = before.encrypted_client_secret() != self.sealed_secret.as_deref();
        let off = SignOnSettings::default();
        let old = before.sso_settings().unwrap_or(&off);
        changes(old, self.settings.as_deref().unwrap_or(&off))
            .with("client_secret", &is_new.then_some("changed"))
    }
}

/// The provider has authenticated a person, who gets a token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SsoLogin {
    /// The provider.
    pub issuer: String,
    /// What it says about the person.
    pub profile: Box<Profile>,
    /// The user name for a new account.
    pub suggested_name: String,
    /// The refresh token, sealed.
    pub sealed_refresh: Option<Vec<u8>>,
    /// Id of the new token.
    pub token: String,
    /// BLAKE3 of its secret, hex.
    pub hash: String,
}

impl CommandHandler for SsoLogin {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.sso_login(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.clone()
    }

    fn record(&self, before: &State) -> Record {
        let user = before.sso_user_name(&self.profile.subject, &self.suggested_name);
        access_record(before, &self.profile)
            .with("user", &user.ok())
            .with("provider_subject", &self.profile.subject)
    }
}

/// The tenant and role that a profile gives, and the group that gives them.
fn access_record(state: &State, profile: &Profile) -> Record {
    let settings = state.sso_settings().ok();
    match settings.and_then(|settings| settings.rule_for(&profile.groups)) {
        Some(rule) => Record::default()
            .with("group", &rule.group)
            .with("tenant", &rule.tenant)
            .with("role", rule.role.as_str()),
        None => Record::default().with("reason", "no group is mapped: access ends"),
    }
}

/// The leader has asked the provider about a person again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RenewAccount {
    /// The person.
    pub user: UserName,
    /// The account's last confirmation when the leader asked. The command is refused if there is a newer one.
    pub confirmed_us: u64,
    /// What the provider says now. Absent: it has replaced the refresh token and then failed, so no token is extended.
    pub profile: Option<Box<Profile>>,
    /// The refresh token that replaces the old one, sealed.
    pub sealed_refresh: Option<Vec<u8>>,
}

impl CommandHandler for RenewAccount {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.renew_account(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }

    fn record(&self, before: &State) -> Record {
        let profile = self.profile.as_ref();
        profile.map_or_else(Record::default, |profile| access_record(before, profile))
    }
}

/// End the access of a person who has signed on: the provider has refused them, or an administrator says so.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EndAccess {
    /// The person.
    pub user: UserName,
    /// As in [`RenewAccount`]. Absent: whenever they were last confirmed.
    pub confirmed_us: Option<u64>,
    /// The provider's reason.
    pub reason: Option<String>,
}

impl CommandHandler for EndAccess {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.end_access(&self.user, self.confirmed_us)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Let a subject of the provider sign on under a user name, also under one that is in use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkAccount {
    /// The name.
    pub user: UserName,
    /// The provider's id of the person.
    pub subject: String,
}

impl CommandHandler for LinkAccount {
    fn feature_level(&self) -> u32 {
        PEOPLE_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.link_account(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }

    fn record(&self, _before: &State) -> Record {
        Record::default().with("provider_subject", &self.subject)
    }
}
