//! The rules that only services need: names, version numbers and superseded rollouts.
//!
//! A service shares its version numbers with the registered model of the same name. So one deployment can move between
//! the model server and an engine by canary and rollback.

use super::types::{Deployment, ReleasePhase};
use crate::state::State;
use coordinator_admission::releases::{DeployRequest, Goal};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{ModelName, TenantName};

impl State {
    /// Returns the highest version number that was registered or deployed under a name, or 0.
    pub fn last_version(&self, name: &ModelName) -> u64 {
        let registered = self.models.get(name).map(|model| model.last_version);
        let deployed = self
            .deployments
            .get(name)
            .and_then(|one| one.releases.keys().next_back().copied());
        registered.max(deployed).unwrap_or(0)
    }

    /// Checks that a service's name is the tenant's to use, and that no version number gets a second meaning.
    pub(super) fn check_service_version(
        &self,
        request: &DeployRequest,
        tenant: &TenantName,
    ) -> Result<(), Rejection> {
        let (name, version) = (&request.model, request.version);
        let conflict = |message| Rejection::new(RejectionKind::Conflict, message);
        let deployment = self.deployments.get(name);
        let release = deployment.and_then(|one| one.releases.get(&version));
        if request.service.is_none()
            && release.is_none_or(|release| release.spec.service().is_none())
        {
            return Ok(());
        }
        let owners = [
            deployment.map(|one| &one.tenant),
            self.models.get(name).map(|model| &model.tenant),
        ];
        if let Some(owner) = owners.into_iter().flatten().find(|owner| *owner != tenant) {
            return Err(
                conflict(format!("the name {name} belongs to tenant {owner}"))
                    .hint(format!("choose another name, such as {name}-{tenant}")),
            );
        }
        match release {
            None if version > self.last_version(name) => Ok(()),
            Some(release)
                if !release.phase.is_ended() && release.spec.request.service == request.service =>
            {
                Ok(())
            }
            _ => Err(conflict(format!(
                "{name} v{version} was changed by a concurrent request"
            ))
            .hint("try again")),
        }
    }
}

/// Retires the other unfinished rollouts of a service when `version` sets out for production. One of them could
/// otherwise finish later, and replace the version that was deployed last.
pub(super) fn supersede_rollouts(deployment: &mut Deployment, version: u64, at_us: u64) {
    let unfinished = |phase| {
        matches!(
            phase,
            ReleasePhase::Validating
                | ReleasePhase::Starting
                | ReleasePhase::Staged
                | ReleasePhase::Promoting
        )
    };
    if !deployment.has_services() {
        return;
    }
    let releases = deployment.releases.iter_mut();
    let (newest, others): (Vec<_>, Vec<_>) = releases
        .filter(|(_, release)| release.goal == Goal::Production && unfinished(release.phase))
        .partition(|(one, _)| **one == version);
    for (_, release) in others.into_iter().filter(|_| !newest.is_empty()) {
        release.canary_percent = 0;
        release.enter(ReleasePhase::Retiring, at_us);
    }
}
