//! Sign-on through an OpenID Connect provider: its settings, and the accounts of the people who have used it.

use platform_spec::{Role, SignOnSettings, TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// What the provider says about a person.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Profile {
    /// The provider's permanent id of the person.
    pub subject: String,
    /// E-mail address.
    pub email: Option<String>,
    /// Full name.
    pub name: Option<String>,
    /// Groups.
    pub groups: BTreeSet<String>,
}

/// A person who has signed on. An account is never removed, so that its user name is never given to somebody else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Account {
    /// User name. Nobody else has it, in any tenant.
    pub user: UserName,
    /// The provider that knows the person.
    pub issuer: String,
    /// The provider's permanent id of the person.
    pub subject: String,
    /// E-mail address.
    pub email: Option<String>,
    /// Full name.
    pub name: Option<String>,
    /// Groups at the last confirmation.
    pub groups: BTreeSet<String>,
    /// Current tenant, or the last one of an inactive account.
    pub tenant: TenantName,
    /// Current role, or the last one of an inactive account.
    pub role: Role,
    /// First sign-on.
    pub first_us: u64,
    /// Latest sign-on. Renewals do not count.
    pub last_us: u64,
    /// When the provider last confirmed the person, by a sign-on or a renewal.
    pub confirmed_us: u64,
    /// Whether the person has access. It ends when the provider refuses them, or no group of theirs is mapped.
    pub active: bool,
    /// The newest refresh token, sealed.
    pub sealed_refresh: Option<Vec<u8>>,
    /// For each token that a sign-on has created, by the hash of its secret: the time beyond which it is not renewed.
    pub sessions: BTreeMap<String, u64>,
}

impl Account {
    /// Takes tenant and role from the mapping, or ends the access if the settings give none.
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

/// What the state stores for sign-on.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(crate) struct SsoDirectory {
    pub(super) settings: Option<SignOnSettings>,
    pub(super) sealed_secret: Option<Vec<u8>>,
    pub(super) accounts: BTreeMap<UserName, Account>,
    /// Names that an administrator has reserved for subjects who have not signed on yet.
    pub(super) links: BTreeMap<UserName, String>,
}

impl SsoDirectory {
    pub(crate) fn is_empty(&self) -> bool {
        self.settings.is_none() && self.accounts.is_empty()
    }

    pub(crate) fn has_name(&self, user: &UserName) -> bool {
        self.accounts.contains_key(user) || self.links.contains_key(user)
    }

    /// The user name of a subject of the current provider.
    pub(super) fn user_of(&self, subject: &str) -> Option<&UserName> {
        let issuer = &self.settings.as_ref()?.issuer;
        let mut accounts = self.accounts.values();
        let account = accounts.find(|one| one.subject == subject && one.issuer == *issuer);
        let link = || self.links.iter().find(|(_, linked)| *linked == subject);
        account.map(|one| &one.user).or_else(|| Some(link()?.0))
    }
}
