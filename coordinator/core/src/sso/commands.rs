//! SSO commands: settings, logins, renewals and access revocation.

use super::types::{Profile, RefreshFailure, SsoExtension};
use crate::audit::{Record, changes};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{
    OPERATIONS_LEVEL, PEOPLE_LEVEL, QUOTAS_LEVEL, Role, SignOnSettings, TenantName, UserName,
};
use serde::{Deserialize, Serialize};

/// Sets the identity provider and the group mapping, or disables SSO.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetSso {
    /// Expected policy version. SSO settings are versioned with the policy.
    pub policy_version: u64,
    /// New settings, or `None` to disable SSO.
    pub settings: Option<Box<SignOnSettings>>,
    /// Encrypted client secret, if the client has one.
    pub sealed_secret: Option<Vec<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension: Option<Box<SsoExtension>>,
}

impl CommandHandler for SetSso {
    fn feature_level(&self) -> u32 {
        let mut rules = self.settings.iter().flat_map(|settings| &settings.groups);
        if rules.any(|rule| rule.role == Role::Auditor) {
            return QUOTAS_LEVEL;
        }

        match self.extension {
            Some(_) => OPERATIONS_LEVEL,
            None => PEOPLE_LEVEL,
        }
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
        let new = self.extension.clone().unwrap_or_default();
        let stored = before.sso_extension();
        let is_new_device = stored.sealed_device_secret != new.sealed_device_secret;
        let options = changes(&stored.options, &new.options).into_text();
        changes(old, self.settings.as_deref().unwrap_or(&off))
            .with("client_secret", &is_new.then_some("changed"))
            .with("device_client_secret", &is_new_device.then_some("changed"))
            .with_json("options", &options)
    }
}

/// Issues a token to a user whom the identity provider has authenticated.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SsoLogin {
    pub issuer: String,
    pub profile: Box<Profile>,
    /// The user name for a new account.
    pub suggested_name: String,
    /// Encrypted refresh token.
    pub sealed_refresh: Option<Vec<u8>>,
    pub token: String,
    /// Hex-encoded BLAKE3 hash of the token's secret.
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

/// Builds the audit record with the profile's matching group and the tenant and role that it maps to.
fn access_record(state: &State, profile: &Profile) -> Record {
    let settings = state.sso_settings().ok();
    match settings.and_then(|settings| settings.rule_for(&profile.groups)) {
        Some(rule) => Record::default()
            .with("group", &rule.group)
            .with("tenant", &rule.tenant)
            .with("role", rule.role.as_str())
            .with(
                "further_tenants",
                &state.further_roles_of_groups(settings, &profile.groups),
            ),
        None => Record::default().with("reason", "no group is mapped: access ends"),
    }
}

/// Records the result of refreshing an account with the identity provider.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RenewAccount {
    pub user: UserName,
    /// The account's `confirmed_us` when the refresh began. The command is rejected if it has changed.
    pub confirmed_us: u64,
    /// The user's current profile. `None` if the refresh failed, in which case their tokens are not extended.
    pub profile: Option<Box<Profile>>,
    /// Encrypted new refresh token, if the provider rotated it.
    pub sealed_refresh: Option<Vec<u8>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<RefreshFailure>>,
}

impl CommandHandler for RenewAccount {
    fn feature_level(&self) -> u32 {
        match self.failure {
            Some(_) => OPERATIONS_LEVEL,
            None => PEOPLE_LEVEL,
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.renew_account(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.user.to_string()
    }

    fn record(&self, before: &State) -> Record {
        let profile = self.profile.as_ref();
        let failed = || Record::default().with("failure", &self.failure);
        profile.map_or_else(failed, |profile| access_record(before, profile))
    }
}

/// Revokes an SSO user's access, after a rejection by the provider or at an administrator's request.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EndAccess {
    pub user: UserName,
    /// Expected confirmation time, as in [`RenewAccount`]. `None` skips the check.
    pub confirmed_us: Option<u64>,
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

/// Links a user's id at the identity provider to a platform user name. The name may already be in use.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LinkAccount {
    pub user: UserName,
    /// The user's id at the provider.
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

/// Lets a person without an SSO account act in a further tenant. `RevokeAccess` ends the membership.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GrantMembership {
    pub user: UserName,
    /// Tenant of the tokens with which the person logs in.
    pub home: TenantName,
    pub tenant: TenantName,
    pub role: Role,
}

impl CommandHandler for GrantMembership {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.grant_membership(self)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}@{}", self.user, self.tenant)
    }

    fn record(&self, _before: &State) -> Record {
        Record::default()
            .with("home", &self.home)
            .with("role", self.role.as_str())
    }
}
