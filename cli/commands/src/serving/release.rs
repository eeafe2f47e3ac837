//! Helpers for addressing a deployment and selecting a release.

use cli_client::escape;
use cli_output::failure::Failure;
use platform_proto::http::{DeploymentView, ReleaseView};

pub fn path(name: &str) -> String {
    format!("/v1/deployments/{}", escape(name))
}

/// Returns the release of `version`. Without a version, returns the production release, or else the newest.
pub fn select_release(
    deployment: &DeploymentView,
    version: Option<u64>,
) -> Result<&ReleaseView, Failure> {
    let wanted = version.or(deployment.production);
    let found = match wanted {
        Some(version) => deployment
            .releases
            .iter()
            .find(|release| release.version == version),
        None => deployment.releases.first(),
    };
    found.ok_or_else(|| {
        let known: Vec<String> = deployment
            .releases
            .iter()
            .map(|release| release.version.to_string())
            .collect();
        Failure::not_found(format!(
            "version {} of {} was never deployed",
            wanted.unwrap_or(0),
            deployment.model
        ))
        .allowed(known.join(", "))
    })
}
