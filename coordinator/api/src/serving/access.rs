//! What the API hides of restricted deployments, and who may change their access.

use crate::server::Identity;
use coordinator_admission::releases::DeployRequest;
use coordinator_core::deployments::Deployment;
use coordinator_core::state::State;
use platform_spec::DeploymentAccess;

/// Whether `name` is a restricted deployment that the caller may neither see nor call.
pub(crate) fn is_hidden(state: &State, identity: &Identity, name: &str) -> bool {
    let is_visible = state
        .deployments()
        .get(name)
        .is_some_and(|deployment| identity.may_see(&deployment.tenant));
    !is_visible && state.is_hidden_from(name, &identity.tenant)
}

/// Returns the versions that a user must own to change a deployment's access.
pub(super) fn governing_versions(deployment: &Deployment) -> Vec<u64> {
    if let Some(production) = deployment.production {
        return vec![production];
    }

    let live = deployment
        .releases
        .iter()
        .filter(|(_, release)| !release.phase.is_ended());
    live.map(|(version, _)| *version).collect()
}

/// Describes how a request departs from a deployment's access, if it does.
pub(super) fn describe_change(deployment: &Deployment, request: &DeployRequest) -> Option<String> {
    let old = deployment.access.as_ref().unwrap_or(&DeploymentAccess::All);
    let new = request.access.as_ref().filter(|new| *new != old)?;

    let scope = if deployment.adopts_access_of(request.goal) {
        "for all versions"
    } else {
        "for this version, and for the others when it is promoted"
    };
    Some(format!("access changes from {old} to {new} {scope}"))
}
