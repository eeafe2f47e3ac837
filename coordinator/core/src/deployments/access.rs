//! Who may call a deployment. The state only stores it; gateways enforce it.
//!
//! Access belongs to the deployment and not to a version, so that no redeployment or rollback opens it by omission.

use super::types::{Deployment, Release, ReleasePhase};
use crate::state::State;
use coordinator_admission::Rejection;
use coordinator_admission::releases::{DeployRequest, Goal};
use platform_spec::{DeploymentAccess, TenantName};
use std::collections::BTreeSet;

impl Deployment {
    pub fn is_restricted(&self) -> bool {
        matches!(self.access, Some(DeploymentAccess::Tenants(_)))
    }

    /// Whether the access of a release with this goal applies to all versions. Staging never affects production.
    pub fn adopts_access_of(&self, goal: Goal) -> bool {
        goal == Goal::Production || self.production.is_none()
    }

    /// Applies the access that a release requests, unless it has to wait for an approval or a promotion.
    pub(super) fn adopt_access(&mut self, version: u64) {
        let is_due = self.releases.get(&version).is_some_and(|release| {
            let may_start = release.phase != ReleasePhase::AwaitingApproval;
            self.adopts_access_of(release.goal) && (may_start || self.releases.len() == 1)
        });

        if is_due
            && let Some(release) = self.releases.get_mut(&version)
            && let Some(access) = release.access.take()
        {
            self.access = Some(access);
        }
    }
}

impl State {
    /// Returns the tenants that may call a release, or `None` if all may.
    pub fn allowed_tenants(
        &self,
        deployment: &Deployment,
        release: &Release,
    ) -> Option<BTreeSet<TenantName>> {
        let staged = release
            .access
            .as_ref()
            .filter(|_| release.goal == Goal::Staging);
        let others = staged.or(deployment.access.as_ref())?.other_tenants()?;

        let mut allowed = BTreeSet::new();
        for tenant in others.iter().chain([&deployment.tenant]) {
            allowed.insert(tenant.clone());
            allowed.extend(self.tenants.descendants(tenant));
        }
        Some(allowed)
    }

    /// Whether `name` is a restricted deployment that `tenant` may not call.
    pub fn is_hidden_from(&self, name: &str, tenant: &TenantName) -> bool {
        self.deployments.get(name).is_some_and(|deployment| {
            let excludes = |release| {
                self.allowed_tenants(deployment, release)
                    .is_some_and(|allowed| !allowed.contains(tenant))
            };
            deployment.is_restricted() && deployment.releases.values().all(excludes)
        })
    }

    /// Rejects unknown tenants.
    pub fn check_access(&self, access: Option<&DeploymentAccess>) -> Result<(), Rejection> {
        for tenant in access
            .and_then(DeploymentAccess::other_tenants)
            .into_iter()
            .flatten()
        {
            self.admission_context(tenant)?;
        }
        Ok(())
    }

    /// Returns the access that a request sets, or `None` if the deployment keeps its own.
    pub(super) fn requested_access(&self, request: &DeployRequest) -> Option<DeploymentAccess> {
        let deployment = self.deployments.get(&request.model);
        let staged = deployment
            .and_then(|deployment| deployment.releases.get(&request.version))
            .filter(|release| !release.phase.is_ended())
            .and_then(|release| release.access.as_ref());

        let is_unset = deployment.is_none_or(|deployment| deployment.access.is_none());
        let default = self.policy.serving.access.as_ref().filter(|_| is_unset);
        request.access.as_ref().or(staged).or(default).cloned()
    }

    /// Makes gateways fetch the routes again after a change of the tenant tree, if any route depends on it.
    pub(crate) fn refresh_restricted_routes(&mut self) {
        let depends_on_tenants = self.deployments.values().any(|deployment| {
            deployment.is_restricted()
                || deployment
                    .releases
                    .values()
                    .any(|release| release.access.is_some())
        });
        if depends_on_tenants {
            self.routes_index = self.index;
        }
    }
}
