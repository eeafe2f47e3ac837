//! Who may change a deployment's access, and how a request changes it.

use coordinator_admission::releases::DeployRequest;
use coordinator_core::deployments::Deployment;
use platform_spec::DeploymentAccess;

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
