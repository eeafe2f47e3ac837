//! People who belong to several tenants.
//!
//! A person logs in to their *home* tenant. Their *further* tenants come from their SSO groups, or else from a platform
//! administrator's grant: equal names prove nothing. In a further tenant they act as its user of their name, so
//! ownership, quotas and delegation need no special case.

use super::commands::GrantMembership;
use super::types::{Account, Membership};
use crate::access::Token;
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::{Rejection, RejectionKind, ensure};
use platform_spec::{
    QUOTAS_LEVEL, Role, SignOnSettings, TenantName, UserName, tenant_of, without_tenant,
};
use std::collections::{BTreeMap, BTreeSet};

type Roles = BTreeMap<TenantName, Role>;

/// Whether the role applies to one tenant, as opposed to the whole platform.
fn is_tenant_role(role: Role) -> bool {
    matches!(role, Role::Viewer | Role::Member | Role::TenantAdmin)
}

fn parse_actor(actor: &str) -> Option<(UserName, TenantName)> {
    let user = UserName::new(without_tenant(actor).strip_prefix("user:")?).ok()?;
    Some((user, tenant_of(actor)?))
}

impl State {
    /// Returns the further tenants in which a valid token may act. Only a person's own login has any.
    pub fn further_roles(&self, token: &Token, now_us: u64) -> Roles {
        if let Some(account) = self.directory.accounts.get(&token.user) {
            let mut logins = account
                .sessions
                .keys()
                .filter_map(|hash| self.tokens.get(hash));
            if !logins.any(|login| login.id == token.id) {
                return Roles::new();
            }
            return self.further_roles_of_account(account);
        }
        if token.grantor.is_some() || !self.directory.memberships.contains_key(&token.user) {
            return Roles::new();
        }

        // A token with limits, or with less than the person's role, was restricted on purpose.
        let home_role =
            self.login_role(&token.user, &token.tenant, &|login| login.is_active(now_us));
        if home_role != Some(token.role) || !self.limits_of_token(&token.id).is_empty() {
            return Roles::new();
        }
        self.granted_roles(&token.user, &token.tenant, token.role)
    }

    pub fn further_roles_of_account(&self, account: &Account) -> Roles {
        let settings = self.directory.settings.as_ref().filter(|_| account.active);
        self.further_roles_of_groups(settings, &account.groups)
    }

    /// Returns the further tenants that `settings` give to a member of `groups`.
    pub fn further_roles_of_groups(
        &self,
        settings: Option<&SignOnSettings>,
        groups: &BTreeSet<String>,
    ) -> Roles {
        let Some(settings) = settings.filter(|_| self.rules() >= QUOTAS_LEVEL) else {
            return Roles::new();
        };
        let Some(home) = settings
            .rule_for(groups)
            .filter(|home| home.role != Role::PlatformAdmin)
        else {
            return Roles::new();
        };

        let mut roles = Roles::new();
        for rule in settings
            .groups
            .iter()
            .filter(|rule| groups.contains(&rule.group))
        {
            let role = roles.entry(rule.tenant.clone()).or_insert(rule.role);
            *role = rule.role.max(*role);
        }
        self.effective_further_roles(&roles, &home.tenant)
    }

    fn granted_roles(&self, user: &UserName, home: &TenantName, home_role: Role) -> Roles {
        let mut roles: Roles = self
            .memberships_of(user)
            .filter(|(_, membership)| membership.home == *home)
            .filter_map(|(tenant, membership)| Some((tenant.clone(), membership.role?)))
            .collect();
        roles.insert(home.clone(), home_role);
        self.effective_further_roles(&roles, home)
    }

    /// Leaves out the home tenant. Whoever administers a tenant stays an administrator in the tenants below it.
    fn effective_further_roles(&self, roles: &Roles, home: &TenantName) -> Roles {
        let mut further = roles.clone();
        further.remove(home);
        for (tenant, role) in &mut further {
            if *role != Role::Auditor && self.is_administered(roles, tenant) {
                *role = Role::TenantAdmin;
            }
        }
        further
    }

    fn is_administered(&self, roles: &Roles, tenant: &TenantName) -> bool {
        roles
            .iter()
            .any(|(root, role)| *role == Role::TenantAdmin && self.is_in_subtree(tenant, root))
    }

    /// Returns a person's granted role in a further tenant. It lasts while one of their logins passes `accept`.
    pub(super) fn granted_role(
        &self,
        user: &UserName,
        tenant: &TenantName,
        accept: &dyn Fn(&Token) -> bool,
    ) -> Option<Role> {
        let home = self.home_tenant(user, tenant)?;
        let home_role = self.login_role(user, home, accept)?;
        self.granted_roles(user, home, home_role).remove(tenant)
    }

    /// Returns the highest role among a user's non-delegated tokens that pass `accept`.
    fn login_role(
        &self,
        user: &UserName,
        home: &TenantName,
        accept: &dyn Fn(&Token) -> bool,
    ) -> Option<Role> {
        self.tokens_of(user)
            .filter(|token| token.tenant == *home && token.grantor.is_none())
            .filter(|token| is_tenant_role(token.role) && accept(token))
            .map(|token| token.role)
            .max()
    }

    fn memberships_of(&self, user: &UserName) -> impl Iterator<Item = (&TenantName, &Membership)> {
        self.directory.memberships.get(user).into_iter().flatten()
    }

    /// Returns the home of the person who was granted `tenant` under this name, even if the membership has ended.
    pub fn home_tenant(&self, user: &UserName, tenant: &TenantName) -> Option<&TenantName> {
        Some(&self.directory.memberships.get(user)?.get(tenant)?.home)
    }

    /// Iterates over the granted memberships that have not ended. An SSO account replaces those of its name.
    pub fn granted_memberships(&self) -> impl Iterator<Item = (&UserName, &TenantName)> {
        let people = self.directory.memberships.iter();
        people
            .filter(|(user, _)| !self.directory.accounts.contains_key(*user))
            .flat_map(|(user, memberships)| {
                memberships
                    .iter()
                    .filter(|(_, membership)| membership.role.is_some())
                    .map(move |(tenant, _)| (user, tenant))
            })
    }

    /// Whether two actors have the same name, and present or past grants to that name involve both of their tenants.
    pub(crate) fn are_linked_by_membership(&self, a: &str, b: &str) -> bool {
        let is_linked = |actor: &str| {
            parse_actor(actor).is_some_and(|(user, tenant)| {
                self.memberships_of(&user)
                    .any(|(further, membership)| *further == tenant || membership.home == tenant)
            })
        };
        without_tenant(a) == without_tenant(b) && is_linked(a) && is_linked(b)
    }

    /// Returns the tokens with which an actor of a further tenant may have logged in, valid or not.
    pub(crate) fn home_tokens(&self, actor: &str) -> Vec<&Token> {
        let Some((user, tenant)) = parse_actor(actor) else {
            return Vec::new();
        };
        let home = self.home_tenant(&user, &tenant);
        self.tokens
            .values()
            .filter(|token| {
                Some(&token.tenant) == home && token.user == user && token.grantor.is_none()
            })
            .collect()
    }

    /// Validates a grant. Also used for dry runs.
    pub fn check_membership(&self, grant: &GrantMembership) -> Result<(), Rejection> {
        let GrantMembership {
            user,
            home,
            tenant,
            role,
        } = grant;
        self.admission_context(tenant)?;
        ensure(is_tenant_role(*role), || {
            Rejection::invalid(format!(
                "role {} does not apply to a single tenant",
                role.as_str()
            ))
            .allowed("viewer, member, tenant-admin")
        })?;
        ensure(!self.directory.has_name(user), || {
            Rejection::refused(format!(
                "{user} logs in through SSO, so their groups decide their tenants"
            ))
            .hint(format!(
                "map one of their groups: platform sso set --group GROUP={tenant}"
            ))
        })?;
        ensure(home != tenant, || {
            Rejection::invalid(format!("{tenant} is already the home tenant of {user}"))
                .allowed("any other tenant")
        })?;

        let home_role = self.login_role(user, home, &|login| login.is_active(self.time_us));
        ensure(home_role.is_some(), || {
            Rejection::refused(format!("{user} has no token of tenant {home} that can act in other tenants"))
                .allowed("a viewer's, member's or tenant-admin's token from an invitation or a platform administrator")
                .hint(format!("create one with: platform tokens create --user {user} --tenant {home}"))
        })?;
        self.check_membership_name(grant)
    }

    /// Rejects a grant that would give a person two homes, or a name that the tenant uses for somebody else.
    fn check_membership_name(&self, grant: &GrantMembership) -> Result<(), Rejection> {
        let GrantMembership {
            user, home, tenant, ..
        } = grant;
        let conflict = |message: String| Rejection::new(RejectionKind::Conflict, message);
        for (further, membership) in self.memberships_of(user) {
            let overlaps = further == home || further == tenant || membership.home == *tenant;
            ensure(
                membership.role.is_none() || membership.home == *home || !overlaps,
                || {
                    conflict(format!("{user} of tenant {} already belongs to {further}", membership.home)).hint(format!(
                    "end that membership first: platform people remove {user} --revoke-access --tenant {further}"
                ))
                },
            )?;
        }

        // Runs and schedules get their rights from the user name.
        let mut namesakes = self
            .tokens_of(user)
            .filter(|token| token.tenant == *tenant && !token.revoked);
        match namesakes.find(|token| token.service_owner().is_some() || !is_tenant_role(token.role)) {
            Some(token) => Err(conflict(format!(
                "in tenant {tenant}, the name {user} belongs to a service, an auditor or a platform administrator"
            ))
            .hint(format!("if its token is unused: platform tokens revoke {}", token.id))),
            None => Ok(()),
        }
    }

    pub(super) fn grant_membership(&mut self, grant: &GrantMembership) -> ApplyResult {
        self.check_membership(grant)?;

        let memberships = self
            .directory
            .memberships
            .entry(grant.user.clone())
            .or_default();
        let membership = Membership {
            home: grant.home.clone(),
            role: Some(grant.role),
        };
        memberships.insert(grant.tenant.clone(), membership);

        self.revoke_orphans(&grant.user);
        Ok(vec![Event::SettingsChanged])
    }

    /// Ends a person's membership in `tenant`, or all of their memberships if that is their home.
    pub(crate) fn end_memberships(&mut self, user: &UserName, tenant: &TenantName) {
        let Some(memberships) = self.directory.memberships.get_mut(user) else {
            return;
        };
        for (further, membership) in memberships {
            if further == tenant || membership.home == *tenant {
                membership.role = None;
            }
        }
        self.revoke_orphans(user);
    }
}
