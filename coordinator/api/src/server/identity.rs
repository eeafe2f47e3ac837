//! An authenticated caller, and the checks of their role, tenant and ownership.

use super::error::ApiError;
use coordinator_core::arrays::Array;
use coordinator_core::runs::Run;
use coordinator_core::state::State as Replicated;
use platform_proto::http::TenantRole;
use platform_spec::{Epoch, Role, RunId, TenantName, UserName};
use std::collections::BTreeSet;

/// Maximum administrators listed in the hint of a permission error.
const MAX_LISTED_ADMINS: usize = 3;

/// The owner and tenant of a resource, for permission checks.
pub struct Ownership<'a> {
    /// Display name, such as `run-17`.
    pub name: String,
    pub user: &'a UserName,
    /// The tenant that the owner belongs to, which may differ from the resource's tenant.
    pub users_tenant: &'a TenantName,
    pub tenant: &'a TenantName,
}

impl<'a> From<&'a Run> for Ownership<'a> {
    fn from(run: &'a Run) -> Self {
        Self {
            name: run.id.to_string(),
            user: &run.user,
            users_tenant: run.submitter_tenant(),
            tenant: &run.tenant,
        }
    }
}

impl<'a> From<&'a Array> for Ownership<'a> {
    fn from(array: &'a Array) -> Self {
        Self {
            name: array.id.to_string(),
            user: &array.user,
            users_tenant: array.submitter_tenant(),
            tenant: &array.tenant,
        }
    }
}

#[derive(Debug, Clone)]
pub struct Identity {
    pub user: UserName,
    pub tenant: TenantName,
    pub role: Role,
    pub token: String,
    pub(super) actor: String,
    /// Descendants of the caller's tenant. Empty unless the caller is a tenant administrator.
    pub descendants: BTreeSet<TenantName>,
    /// Tenants in which the caller's token can act, home tenant first. Empty if there is only one.
    pub(super) memberships: Vec<(TenantName, Role)>,
    /// Whether the request comes from version 0.1 of the command line.
    pub is_legacy_cli: bool,
}

impl Identity {
    /// Whether the caller's name is unique across tenants. If so, the caller owns old records that give only this name.
    pub fn has_unique_name(&self, state: &Replicated) -> bool {
        let mut tokens = state.tokens().values();
        tokens.all(|token| token.user != self.user || token.tenant == self.tenant)
    }

    /// Returns the run's id if the caller uses a run token.
    pub fn run(&self) -> Option<RunId> {
        parse_run_token_id(&self.token).map(|(run, _)| run)
    }

    /// Returns the name that identifies this caller in the replicated log, such as `user:ana@nlp`.
    pub fn actor(&self) -> String {
        self.actor.clone()
    }

    /// Rejects a caller whose role does not include `needed`.
    pub fn require(&self, needed: Role) -> Result<(), ApiError> {
        if self.role.includes(needed) {
            Ok(())
        } else {
            Err(ApiError::forbidden(format!(
                "permission denied: {} has the role {}",
                self.user,
                self.role.as_str()
            ))
            .allowed(match needed.is_user_role() {
                true => format!("role {} or above", needed.as_str()),
                false => format!("only the role {}", needed.as_str()),
            })
            .hint("ask an administrator for a token with that role: platform tokens create"))
        }
    }

    /// Rejects a caller who acts in another tenant, unless they are a platform administrator.
    pub fn require_tenant(&self, tenant: &TenantName) -> Result<(), ApiError> {
        if *tenant == self.tenant || self.role == Role::PlatformAdmin {
            return Ok(());
        }
        Err(self.wrong_tenant(tenant.as_str()))
    }

    /// Returns the error for a request that names a tenant in which the caller does not act.
    pub(super) fn wrong_tenant(&self, tenant: &str) -> ApiError {
        let user = &self.user;
        if self.other_tenants().contains(&tenant) {
            return ApiError::forbidden(format!(
                "{user} acts in tenant {}, but the request is for {tenant}",
                self.tenant
            ))
            .hint(format!(
                "add --tenant {tenant}, or send the token as TOKEN@{tenant}"
            ));
        }

        let own = [vec![self.tenant.as_str()], self.other_tenants()]
            .concat()
            .join(", ");
        let error = ApiError::forbidden(format!(
            "permission denied: this token of {user} cannot act in tenant {tenant}"
        ));
        if self.role.includes(Role::Auditor) {
            let role = self.role.as_str();
            return error.allowed(own).hint(format!(
                "leave out --tenant: the role {role} covers all tenants"
            ));
        }
        if self.may_see_named(tenant) {
            return error
                .allowed(own)
                .hint("leave out --tenant: your role covers the tenants below yours");
        }
        error.allowed(own).hint(format!(
            "if {tenant} is your default, run `platform login --tenant {}`; to act in {tenant} you need your own \
             login and one of its SSO groups, or a platform-admin runs: platform people add-tenant {user} {tenant}",
            self.tenant
        ))
    }

    /// Returns the tenants that the caller could have chosen instead of this one.
    pub(super) fn other_tenants(&self) -> Vec<&str> {
        let tenants = self.memberships.iter().map(|(tenant, _)| tenant);
        tenants
            .filter(|tenant| **tenant != self.tenant)
            .map(TenantName::as_str)
            .collect()
    }

    pub(crate) fn membership_views(&self) -> Vec<TenantRole> {
        self.memberships
            .iter()
            .cloned()
            .map(TenantRole::from)
            .collect()
    }

    /// Returns the id from which `identify_by_id` restores this identity, in the same tenant.
    pub(crate) fn credential_id(&self) -> String {
        if self.memberships.is_empty() {
            self.token.clone()
        } else {
            platform_proto::http::credential_in(&self.token, self.tenant.as_str())
        }
    }

    /// Whether the caller is `user` of `tenant`.
    pub fn owns(&self, user: &UserName, tenant: &TenantName) -> bool {
        self.user == *user && self.tenant == *tenant
    }

    /// Rejects a caller who neither owns the resource nor administers its tenant.
    pub fn require_owner(
        &self,
        state: &Replicated,
        resource: &Ownership<'_>,
    ) -> Result<(), ApiError> {
        let Ownership {
            name,
            user,
            users_tenant,
            tenant,
        } = resource;
        let administers = self.role.includes(Role::TenantAdmin) && self.may_see(tenant);
        if administers || self.owns(user, users_tenant) {
            return Ok(());
        }
        let now_us = coordinator_driver::now_us();
        let mut administrators: Vec<&str> = state
            .tokens()
            .values()
            .filter(|token| token.role == Role::TenantAdmin && token.tenant == **tenant)
            .filter(|token| state.is_valid(token, now_us))
            .map(|token| token.user.as_str())
            .collect();
        administrators.sort_unstable();
        administrators.dedup();
        administrators.truncate(MAX_LISTED_ADMINS);
        let others = match administrators.as_slice() {
            [] => "a platform administrator".to_owned(),
            some => format!("an administrator of tenant {tenant}: {}", some.join(", ")),
        };
        Err(ApiError::forbidden(format!(
            "{name} belongs to {user}, and {} only has the role {}",
            self.user,
            self.role.as_str()
        ))
        .allowed("its owner, or role tenant-admin and above")
        .hint(format!("ask {user}, or {others}")))
    }

    /// Whether the caller may see the resources of `tenant`. An auditor may, but reaches only the routes of reports.
    pub fn may_see(&self, tenant: &TenantName) -> bool {
        self.may_see_named(tenant.as_str())
    }

    /// Like [`may_see`](Self::may_see), for a tenant name read from the database.
    pub fn may_see_named(&self, tenant: &str) -> bool {
        self.role.includes(Role::Auditor)
            || self.tenant.as_str() == tenant
            || self.descendants.contains(tenant)
    }

    /// Returns the tenants whose reports the caller may read, or `None` for all tenants.
    pub fn visible_tenants(&self) -> Option<BTreeSet<TenantName>> {
        let own = self.descendants.iter().chain([&self.tenant]);
        (!self.role.includes(Role::Auditor)).then(|| own.cloned().collect())
    }
}

/// Derives the ID of a run's token from the run ID and epoch.
pub(crate) fn run_token_id(run: RunId, epoch: Epoch) -> String {
    format!("{run}/{}", epoch.0)
}

pub(crate) fn parse_run_token_id(name: &str) -> Option<(RunId, Epoch)> {
    let (run, epoch) = name.split_once('/')?;
    Some((run.parse().ok()?, Epoch(epoch.parse().ok()?)))
}

/// Whether `name` is a restricted deployment that the caller may neither see nor call.
pub(crate) fn is_hidden(state: &Replicated, identity: &Identity, name: &str) -> bool {
    let is_visible = state
        .deployments()
        .get(name)
        .is_some_and(|deployment| identity.may_see(&deployment.tenant));
    !is_visible && state.is_hidden_from(name, &identity.tenant)
}
