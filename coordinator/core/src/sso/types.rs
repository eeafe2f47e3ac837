//! Settings and accounts for single sign-on with an OpenID Connect provider.

pub use platform_spec::{Profile, RefreshFailure, SsoExtension};
use platform_spec::{Role, SignOnSettings, TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An SSO user. Accounts are never removed, so that user names are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// User name, unique across all tenants.
    pub user: UserName,
    /// Issuer URL of the user's identity provider.
    pub issuer: String,
    /// The user's stable id at the provider.
    pub subject: String,
    pub email: Option<String>,
    pub name: Option<String>,
    /// The user's groups, as last reported by the identity provider.
    pub groups: BTreeSet<String>,
    /// Current tenant, or the last one of an inactive account.
    pub tenant: TenantName,
    /// Current role, or the last one of an inactive account.
    pub role: Role,
    /// Time of the first login.
    pub first_us: u64,
    /// Time of the latest login, excluding renewals.
    pub last_us: u64,
    /// Time when the provider last confirmed the user, at login or renewal.
    pub confirmed_us: u64,
    /// Whether the user has access. Cleared when the provider rejects them or none of their groups is mapped.
    pub active: bool,
    /// Latest refresh token, encrypted.
    pub sealed_refresh: Option<Vec<u8>>,
    /// Time until which each login token can be renewed, keyed by the hash of the token's secret.
    pub sessions: BTreeMap<String, u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<RefreshFailure>>,
}

impl Account {
    /// Sets the tenant and role from the group mapping, or deactivates the account if no rule matches.
    pub fn apply_mapping(&mut self, settings: Option<&SignOnSettings>) {
        let settings = settings.filter(|settings| settings.issuer == self.issuer);
        match settings.and_then(|settings| settings.rule_for(&self.groups)) {
            Some(rule) if self.active => {
                (self.tenant, self.role) = (rule.tenant.clone(), rule.role)
            }
            _ => (self.active, self.sealed_refresh) = (false, None),
        }
    }
}

/// A membership in a further tenant, granted by a platform administrator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Membership {
    /// Tenant of the tokens with which the person logs in.
    pub(super) home: TenantName,
    /// `None` once the membership has ended. The record stays, so that the person cannot approve their earlier releases.
    pub(super) role: Option<Role>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct SsoDirectory {
    pub(super) settings: Option<SignOnSettings>,
    pub(super) sealed_secret: Option<Vec<u8>>,
    pub(super) accounts: BTreeMap<UserName, Account>,
    /// User names that an administrator has reserved for SSO users who have not logged in yet.
    pub(super) links: BTreeMap<UserName, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) extension: Option<Box<SsoExtension>>,
    /// When an upgrade introduced the limit on unconfirmed access. The limit counts from then at the earliest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) limited_since_us: Option<u64>,
    /// Further tenants of people without an account, by user name and further tenant.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) memberships: BTreeMap<UserName, BTreeMap<TenantName, Membership>>,
}

impl SsoDirectory {
    pub(crate) fn is_empty(&self) -> bool {
        self.settings.is_none() && self.accounts.is_empty() && self.memberships.is_empty()
    }

    pub(crate) fn has_name(&self, user: &UserName) -> bool {
        self.accounts.contains_key(user) || self.links.contains_key(user)
    }

    /// Erases the name, address and groups of an inactive account. Returns false if there is no such account.
    pub(crate) fn erase_profile(&mut self, user: &UserName) -> bool {
        let Some(account) = self.accounts.get_mut(user).filter(|one| !one.active) else {
            return false;
        };
        (account.name, account.email, account.groups) = Default::default();
        true
    }

    pub(super) fn user_of(&self, subject: &str) -> Option<&UserName> {
        let issuer = &self.settings.as_ref()?.issuer;
        let mut accounts = self.accounts.values();
        let account = accounts.find(|one| one.subject == subject && one.issuer == *issuer);
        let link = || self.links.iter().find(|(_, linked)| *linked == subject);
        account.map(|one| &one.user).or_else(|| Some(link()?.0))
    }
}
