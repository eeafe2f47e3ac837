//! Sign-on through an OpenID Connect provider: its settings, and the accounts of the people who have used it.

use coordinator_admission::policy::Role;
use platform_spec::{TenantName, UserName};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The provider, and what its groups mean on the platform.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct SignOnSettings {
    /// The provider's issuer URL.
    pub issuer: String,
    /// The platform's client id at the provider.
    pub client_id: String,
    /// Where browsers reach the platform, without a trailing slash.
    pub public_url: String,
    /// Scopes to request besides `openid`.
    pub scopes: Vec<String>,
    /// The `prompt` parameter of logins in a browser. Empty: none.
    pub prompt: String,
    /// The claim from which a new account gets its user name.
    pub user_claim: String,
    /// The claim that lists a person's groups.
    pub groups_claim: String,
    /// How long a token is valid after the provider has last confirmed its owner.
    pub token_life_ms: u64,
    /// The mapping of groups to tenants and roles.
    pub groups: Vec<GroupRule>,
}

impl SignOnSettings {
    /// The rule for a person in these groups: the one with the highest role, and the first among equals.
    pub fn rule_for(&self, groups: &BTreeSet<String>) -> Option<&GroupRule> {
        // `max_by_key` returns the last among equals.
        let matching = self.groups.iter().rev();
        let matching = matching.filter(|rule| groups.contains(&rule.group));
        matching.max_by_key(|rule| rule.role)
    }
}

/// The tenant and role of the members of one group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRule {
    /// The group, exactly as the provider names it.
    pub group: String,
    /// Tenant of its members.
    pub tenant: TenantName,
    /// Role of its members.
    pub role: Role,
}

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
    pub fn follow(&mut self, settings: Option<&SignOnSettings>) {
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
pub(crate) struct Directory {
    pub(super) settings: Option<SignOnSettings>,
    pub(super) sealed_secret: Option<Vec<u8>>,
    pub(super) accounts: BTreeMap<UserName, Account>,
    /// Names that an administrator has reserved for subjects who have not signed on yet.
    pub(super) links: BTreeMap<UserName, String>,
}

impl Directory {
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
