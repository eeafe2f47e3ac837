//! SSO accounts, and keeping their tokens in sync with the identity provider.
//!
//! An account's user name is unique across tenants, because a group change can move the user to any tenant. Every token
//! with that name therefore belongs to the account and is revoked when the account loses access.

use super::commands::{LinkAccount, RenewAccount, SetSso, SsoLogin};
use super::types::{Account, Profile, SsoExtension};
use crate::access::Token;
use crate::notifications::ChannelOwner;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{
    GroupRule, QUOTAS_LEVEL, Role, SignOnSettings, TenantName, UserName, without_tenant,
};
use std::collections::{BTreeMap, BTreeSet};

const DAY_US: u64 = 24 * 3_600 * 1_000_000;
/// Maximum session lifetime, so that a token on a forgotten machine eventually expires.
const SESSION_TTL_US: u64 = 30 * DAY_US;
/// The highest limit on unconfirmed access, and the only one below `OPERATIONS_LEVEL`.
const UNCONFIRMED_TTL_US: u64 = 90 * DAY_US;
/// Maximum SSO sessions per user. A further login evicts the oldest.
const MAX_SESSIONS: usize = 50;
const MAX_GROUP_RULES: usize = 1_000;
/// Maximum length of a subject, group or claim name. This is the OpenID Connect limit for subjects.
const MAX_NAME_BYTES: usize = 255;
const MIN_TOKEN_TTL_MS: u64 = 2_000;
const MAX_TOKEN_TTL_MS: u64 = 24 * 3_600 * 1000;

impl Account {
    /// Returns whether the account has all permissions that the token grants. `further` has its further tenants.
    fn covers(&self, token: &Token, further: &BTreeMap<TenantName, Role>) -> bool {
        let in_tenant = self.tenant == token.tenant || self.role == Role::PlatformAdmin;
        let required = match token.role {
            Role::Invitation => Role::TenantAdmin,
            role => role,
        };
        let role = in_tenant
            .then_some(&self.role)
            .or(further.get(&token.tenant));
        self.active && role.is_some_and(|role| role.includes(required))
    }

    fn confirm(&mut self, profile: &Profile, now_us: u64) {
        self.email.clone_from(&profile.email);
        self.name.clone_from(&profile.name);
        self.groups.clone_from(&profile.groups);
        self.confirmed_us = now_us;
        self.failure = None;
    }
}

fn check_name(label: &str, text: &str) -> Result<(), Rejection> {
    let fits = (1..=MAX_NAME_BYTES).contains(&text.len());
    ensure(fits && !text.chars().any(char::is_control), || {
        Rejection::invalid(format!("invalid {label} {text:?}"))
            .allowed(format!("1 to {MAX_NAME_BYTES} bytes of text"))
    })
}

fn conflict(message: String) -> Rejection {
    Rejection::new(RejectionKind::Conflict, message)
}

impl State {
    /// Iterates over all SSO accounts, ordered by user name.
    pub fn accounts(&self) -> impl Iterator<Item = &Account> {
        self.directory.accounts.values()
    }

    pub fn account(&self, user: &UserName) -> Result<&Account, Rejection> {
        self.directory.accounts.get(user).ok_or_else(|| {
            Rejection::new(
                RejectionKind::NotFound,
                format!("{user} has no SSO account"),
            )
            .hint("list accounts with: platform sso accounts")
        })
    }

    /// Returns the SSO settings, or a rejection if SSO is disabled.
    pub fn sso_settings(&self) -> Result<&SignOnSettings, Rejection> {
        self.directory.settings.as_ref().ok_or_else(|| {
            conflict("single sign-on is not configured".to_owned())
                .hint("a platform administrator can configure it with: platform sso set")
        })
    }

    pub fn sso_extension(&self) -> SsoExtension {
        *self.directory.extension.clone().unwrap_or_default()
    }

    pub fn encrypted_client_secret(&self) -> Option<&[u8]> {
        self.directory.sealed_secret.as_deref()
    }

    /// Returns when the token with this id was last used, according to the replicated log.
    pub fn last_use_us(&self, token: &str) -> Option<u64> {
        self.token_uses.get(token).copied()
    }

    /// Returns a user's role in a tenant, for runs and schedules that act on the user's behalf.
    pub fn role_of(&self, user: &UserName, tenant: &TenantName, now_us: u64) -> Option<Role> {
        self.role_with_filter(user, tenant, now_us, &|token| self.is_valid(token, now_us))
    }

    /// Returns the role of the user's SSO account, or else the highest role among the tokens that pass `accept`.
    pub(crate) fn role_with_filter(
        &self,
        user: &UserName,
        tenant: &TenantName,
        now_us: u64,
        accept: &dyn Fn(&Token) -> bool,
    ) -> Option<Role> {
        // Use the account, not its tokens: they are short-lived and expire while the provider is unreachable.
        if let Some(account) = self.directory.accounts.get(user) {
            let is_current = now_us < account.confirmed_us.saturating_add(UNCONFIRMED_TTL_US)
                && !self.is_suspended(user, now_us);
            let in_tenant = account.tenant == *tenant || account.role == Role::PlatformAdmin;
            let role = if in_tenant {
                Some(account.role)
            } else {
                self.further_roles_of_account(account).remove(tenant)
            };
            return role.filter(|_| account.active && is_current);
        }
        // A platform administrator can act in any tenant, unless the tenant has or had a user of the same name.
        let is_member = self.has_user(user, tenant);
        let tokens = self.tokens_of(user).filter(|token| match is_member {
            true => token.tenant == *tenant,
            false => token.role == Role::PlatformAdmin,
        });
        let valid = tokens.filter(|token| accept(token));
        valid
            .map(|token| token.role)
            .chain(self.granted_role(user, tenant, accept))
            .max()
    }

    /// Whether the tenant has a token or a granted membership of this user, valid or not.
    pub(crate) fn has_user(&self, user: &UserName, tenant: &TenantName) -> bool {
        self.tokens_of(user).any(|token| token.tenant == *tenant)
            || self.home_tenant(user, tenant).is_some()
    }

    /// The tokens with this user name in all tenants, valid or not.
    pub fn tokens_of<'a>(&'a self, user: &'a UserName) -> impl Iterator<Item = &'a Token> {
        let tokens = self.tokens.values();
        tokens.filter(move |token| token.user == *user && token.role.is_user_role())
    }

    /// Rejects a token for an SSO user that grants more than the user's groups do.
    pub(crate) fn check_account_token(&self, token: &Token) -> Result<(), Rejection> {
        let user = &token.user;
        // Exempt the non-expiring token in the coordinator's data folder, which gives access when SSO is broken.
        if !token.role.is_user_role() || token.expires_us.is_none() {
            return Ok(());
        }
        let account = self.directory.accounts.get(user);
        let is_covered = account
            .is_some_and(|account| account.covers(token, &self.further_roles_of_account(account)));
        ensure(is_covered || !self.directory.has_name(user), || {
            conflict(format!(
                "{user} is an SSO user whose groups do not grant role {} in tenant {}",
                token.role.as_str(),
                token.tenant
            ))
            .hint("change their groups at the identity provider; for a service, use a separate user name")
        })
    }

    /// Validates a change to the SSO settings. Also used for dry runs.
    pub fn check_sso(&self, change: &SetSso) -> Result<(), Rejection> {
        ensure(change.policy_version == self.policy.version, || {
            conflict(format!(
                "the policy was modified concurrently and is now at version {}",
                self.policy.version
            ))
            .hint("see the current settings with: platform sso show")
        })?;
        let Some(settings) = &change.settings else {
            return Ok(());
        };
        check_name("client id", &settings.client_id)?;
        check_name("claim", &settings.user_claim)?;
        check_name("claim", &settings.groups_claim)?;
        check_name("scopes", &format!("openid {}", settings.scopes.join(" ")))?;
        check_name("parameter", &format!("prompt={}", settings.prompt))?;
        let ttl_ms = settings.token_life_ms;
        let range = MIN_TOKEN_TTL_MS..=MAX_TOKEN_TTL_MS;
        ensure(range.contains(&ttl_ms), || {
            let seconds = ttl_ms / 1000;
            Rejection::invalid(format!("a token lifetime of {seconds} s is out of range"))
                .allowed("2 s to 24 h")
        })?;
        if let Some(SsoExtension { options, .. }) = change.extension.as_deref() {
            if let Some(id) = &options.device_client_id {
                check_name("client id", id)?;
            }
            let limit_ms = options.unconfirmed_limit_ms();
            let range = ttl_ms..=UNCONFIRMED_TTL_US / 1000;
            ensure(range.contains(&limit_ms), || {
                let seconds = limit_ms / 1000;
                Rejection::invalid(format!("{seconds} s of unconfirmed access is out of range"))
                    .allowed(format!(
                        "the token lifetime ({} s) to 90 days",
                        ttl_ms / 1000
                    ))
            })?;
        }
        let rules = settings.groups.len();
        ensure((1..=MAX_GROUP_RULES).contains(&rules), || {
            Rejection::invalid(format!("invalid number of group mappings: {rules}"))
                .allowed(format!("1 to {MAX_GROUP_RULES}"))
                .hint("map one with: --group GROUP=TENANT:ROLE")
        })?;
        for (index, rule) in settings.groups.iter().enumerate() {
            let group = &rule.group;
            check_name("group", group)?;
            self.admission_context(&rule.tenant)?;
            ensure(rule.role.is_user_role(), || {
                Rejection::invalid(format!("role {} is not a user role", rule.role.as_str()))
                    .allowed("viewer, member, tenant-admin, platform-admin, auditor")
            })?;
            let mut earlier = settings.groups[..index].iter();
            ensure(earlier.all(|other| other.group != *group), || {
                Rejection::invalid(format!("group {group:?} is mapped twice"))
            })?;
        }
        Ok(())
    }

    pub(super) fn set_sso(&mut self, change: &SetSso) -> ApplyResult {
        self.check_sso(change)?;
        let before = self.directory.settings.as_ref().map(|one| &one.issuer);
        if before != change.settings.as_ref().map(|one| &one.issuer) {
            self.directory.links.clear();
        }
        self.directory.settings = change.settings.as_deref().cloned();
        self.directory.sealed_secret = change.sealed_secret.clone();
        self.directory.extension = change.extension.clone();
        self.policy.version += 1;
        let active = self.accounts().filter(|account| account.active);
        let users: Vec<UserName> = active.map(|account| account.user.clone()).collect();
        for user in &users {
            self.sync_tokens(user);
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Returns the user name already linked to this OIDC subject, or else the suggested name if it is available.
    pub(super) fn sso_user_name(
        &self,
        subject: &str,
        suggested: &str,
    ) -> Result<UserName, Rejection> {
        if let Some(user) = self.directory.user_of(subject) {
            return Ok(user.clone());
        }
        let hint = format!(
            "a platform administrator can assign a name to your subject {subject:?}: platform sso link USER SUBJECT"
        );
        let user = UserName::new(suggested).map_err(|error| {
            Rejection::refused(error.to_string())
                .allowed(error.allowed)
                .hint(&hint)
        })?;
        let mut tokens = self.tokens.values();
        let is_taken = self.directory.has_name(&user) || tokens.any(|token| token.user == user);
        ensure(!is_taken, || {
            conflict(format!("user {user} already exists")).hint(&hint)
        })?;
        Ok(user)
    }

    /// Returns the user name and the group rule that a login would get.
    pub fn check_login(
        &self,
        profile: &Profile,
        suggested_name: &str,
    ) -> Result<(UserName, GroupRule), Rejection> {
        let settings = self.sso_settings()?;
        check_name("subject", &profile.subject)?;
        let rule = settings.rule_for(&profile.groups).cloned().ok_or_else(|| {
            let groups: Vec<&str> = profile.groups.iter().map(String::as_str).take(20).collect();
            Rejection::refused(format!(
                "none of your groups gives access to the platform; the provider's claim {:?} lists {groups:?}",
                settings.groups_claim
            ))
            .hint("ask a platform administrator to map one: platform sso set --group GROUP=TENANT:ROLE")
        })?;
        Ok((self.sso_user_name(&profile.subject, suggested_name)?, rule))
    }

    pub(super) fn sso_login(&mut self, login: &SsoLogin) -> ApplyResult {
        let (profile, now_us) = (&login.profile, self.time_us);
        let settings = self.sso_settings()?;
        ensure(settings.issuer == login.issuer, || {
            conflict("the provider was changed during the login".to_owned()).hint("log in again")
        })?;
        let (user, rule) = self.check_login(profile, &login.suggested_name)?;
        self.directory.links.remove(&user);
        let account = self.directory.accounts.entry(user.clone());
        let account = account.or_insert_with(|| Account {
            user: user.clone(),
            issuer: login.issuer.clone(),
            subject: profile.subject.clone(),
            email: None,
            name: None,
            groups: BTreeSet::new(),
            tenant: rule.tenant.clone(),
            role: rule.role,
            first_us: now_us,
            last_us: now_us,
            confirmed_us: now_us,
            active: true,
            sealed_refresh: None,
            sessions: BTreeMap::new(),
            failure: None,
        });
        account.confirm(profile, now_us);
        account.last_us = now_us;
        account.active = true;
        // Keep the stored refresh token if none was sent: some providers send one only at the first consent.
        if login.sealed_refresh.is_some() {
            account.sealed_refresh.clone_from(&login.sealed_refresh);
        }
        // Remove expired and revoked tokens, or the state would grow with every login.
        let oldest = account.sessions.iter().min_by_key(|(_, end_us)| **end_us);
        let evicted = oldest.filter(|_| account.sessions.len() >= MAX_SESSIONS);
        let evicted = evicted.map(|(hash, _)| hash.clone());
        account.sessions.retain(|hash, end_us| {
            let is_revoked = self.tokens.get(hash).is_none_or(|token| token.revoked);
            let keep = !is_revoked && *end_us > now_us && evicted.as_ref() != Some(hash);
            if !keep && let Some(token) = self.tokens.remove(hash) {
                self.token_uses.remove(&token.id);
            }
            keep
        });
        let end_us = now_us.saturating_add(SESSION_TTL_US);
        account.sessions.insert(login.hash.clone(), end_us);
        let token = Token {
            id: login.token.clone(),
            user: user.clone(),
            tenant: rule.tenant,
            role: rule.role,
            created_us: now_us,
            expires_us: Some(now_us),
            revoked: false,
            created_by: None,
            grantor: None,
        };
        self.tokens.insert(login.hash.clone(), token);
        self.sync_tokens(&user);
        Ok(vec![Event::SettingsChanged])
    }

    /// Returns the account if it has not changed since the leader read it for the refresh.
    fn account_if_unchanged(
        &mut self,
        user: &UserName,
        confirmed_us: u64,
    ) -> Result<&mut Account, Rejection> {
        let account = self.directory.accounts.get_mut(user);
        let account = account.filter(|one| one.active && one.confirmed_us == confirmed_us);
        account.ok_or_else(|| conflict(format!("the account of {user} was modified concurrently")))
    }

    pub(super) fn renew_account(&mut self, renewal: &RenewAccount) -> ApplyResult {
        let now_us = self.time_us;
        let account = self.account_if_unchanged(&renewal.user, renewal.confirmed_us)?;
        if renewal.sealed_refresh.is_some() {
            account.sealed_refresh.clone_from(&renewal.sealed_refresh);
        }
        account.failure = renewal.failure.clone().or(account.failure.take());
        if let Some(profile) = &renewal.profile {
            account.confirm(profile, now_us);
            self.sync_tokens(&renewal.user);
        }
        Ok(vec![Event::SettingsChanged])
    }

    pub(crate) fn end_access(&mut self, user: &UserName, confirmed_us: Option<u64>) -> ApplyResult {
        let account = self.account(user)?;
        if !account.active {
            return Ok(Vec::new());
        }
        let confirmed_us = confirmed_us.unwrap_or(account.confirmed_us);
        self.account_if_unchanged(user, confirmed_us)?.active = false;
        self.sync_tokens(user);
        Ok(vec![Event::SettingsChanged])
    }

    /// Checks that a user name may be linked to an OIDC subject (the provider's user ID). Also used for dry runs.
    pub fn check_link(&self, link: &LinkAccount) -> Result<(), Rejection> {
        let LinkAccount { user, subject } = link;
        self.sso_settings()?;
        check_name("subject", subject)?;
        let named = self.directory.user_of(subject);
        if let Some(name) = named.filter(|name| self.directory.accounts.contains_key(*name)) {
            return Err(conflict(format!(
                "subject {subject:?} is already linked to {name}"
            )));
        }
        let mut tenants = self.tokens_of(user).map(|token| {
            self.home_tenant(user, &token.tenant)
                .unwrap_or(&token.tenant)
        });
        let first = tenants.next();
        let is_one_person = tenants.all(|tenant| Some(tenant) == first);
        ensure(is_one_person || self.account(user).is_ok(), || {
            conflict(format!("user {user} exists in several tenants"))
                .hint("choose another name: SSO user names must be unique across tenants")
        })
    }

    pub(super) fn link_account(&mut self, link: &LinkAccount) -> ApplyResult {
        self.check_link(link)?;
        let issuer = self.sso_settings()?.issuer.clone();
        let LinkAccount { user, subject } = link;
        self.directory.links.retain(|_, linked| linked != subject);
        if let Some(account) = self.directory.accounts.get_mut(user) {
            account.issuer = issuer;
            account.subject.clone_from(subject);
            account.active = false;
            self.sync_tokens(user);
        } else {
            self.directory.links.insert(user.clone(), subject.clone());
        }
        Ok(vec![Event::SettingsChanged])
    }

    /// Derives an account's tenant and role from its groups, and updates its tokens and invitations to match.
    fn sync_tokens(&mut self, user: &UserName) {
        let Some(account) = self.directory.accounts.get_mut(user) else {
            return;
        };
        let settings = self.directory.settings.as_ref();
        let former_tenant = account.tenant.clone();
        account.apply_mapping(settings);

        let account = &self.directory.accounts[user];
        let further = self.further_roles_of_account(account);
        // Channels stay in a tenant that the user still belongs to, and never join channels that may have their names.
        let owner = ChannelOwner::User(user.clone(), account.tenant.clone());
        let mut channels = self.notifications.channels.iter();
        let has_channels =
            self.rules() >= QUOTAS_LEVEL && channels.any(|channel| channel.key.owner == owner);
        if !has_channels && !further.contains_key(&former_tenant) {
            self.notifications
                .move_channels(user, &former_tenant, &account.tenant);
        }

        let ttl_us = settings.map_or(0, |settings| settings.token_life_ms * 1000);
        let valid_until_us = account.confirmed_us.saturating_add(ttl_us);
        let actor = format!("user:{user}");
        for (hash, token) in self.tokens.iter_mut().filter(|(_, token)| !token.revoked) {
            if let Some(end_us) = account.sessions.get(hash).filter(|_| account.active) {
                (token.tenant, token.role) = (account.tenant.clone(), account.role);
                token.expires_us = Some(valid_until_us.min(*end_us));
            } else if token.role == Role::Invitation {
                // Revoke the user's invitations that exceed their current access, or they could use one to regain it.
                // Keep a tenant administrator's invitations to subtenants.
                let is_creator = token.created_by.as_deref().map(without_tenant) == Some(&actor);
                let mut roles = further.iter().chain([(&account.tenant, &account.role)]);
                let is_above = |(root, role): (&TenantName, &Role)| {
                    *role == Role::TenantAdmin
                        && self.tenants.descendants(root).contains(&token.tenant)
                };
                token.revoked = is_creator
                    && !account.covers(token, &further)
                    && !(account.active && roles.any(is_above));
            } else if token.user == *user && token.role.is_user_role() {
                token.revoked = token.expires_us.is_some() && !account.covers(token, &further);
            }
        }
        self.revoke_orphans(user);
    }
}
