//! Checks that containers can start on this node by running a no-op container.

use super::spec::{self, Limits};
use crate::daemon::client::{ContainerGuard, Daemon};
use crate::daemon::errors::rejected;
use crate::daemon::failures;
use crate::labels::Owner;
use agent_core::Exit;
use agent_runtime::attempt::LaunchFailure;
use bollard::models::{ContainerCreateBody, HostConfig};

/// Command of the test container. Docker mounts this program into every container, regardless of the image.
const NOOP_COMMAND: [&str; 2] = ["/sbin/docker-init", "--version"];

/// Starts a no-op container from any local image. If there is no image, only checks that Docker responds.
pub(crate) async fn run(daemon: &Daemon, owner: &Owner) -> Result<(), LaunchFailure> {
    daemon.refresh_capabilities().await?;
    let Some(image) = daemon.image_names().await?.into_iter().next() else {
        return Ok(());
    };
    let capabilities = daemon.capabilities();
    let network = capabilities
        .bridge
        .as_ref()
        .map_or("none", |_| spec::BRIDGE);
    let body = ContainerCreateBody {
        image: Some(image),
        entrypoint: Some(NOOP_COMMAND.map(str::to_owned).into()),
        labels: Some([owner.label()].into()),
        healthcheck: Some(spec::health_check(None)),
        host_config: Some(HostConfig {
            init: Some(true),
            network_mode: Some(network.to_owned()),
            ..spec::sandbox_config(Limits::default(), &capabilities)
        }),
        ..ContainerCreateBody::default()
    };
    let start_error = |error| rejected(error, failures::start);
    let created = daemon.client().create_container(None, body).await;
    let container = ContainerGuard::new(daemon, created.map_err(start_error)?.id);
    daemon.start(container.id()).await?;
    daemon.wait(container.id()).await;
    match daemon.find(container.id()).await?.map(|info| info.exit(0)) {
        Some(Exit::Exited { code: 0 }) => Ok(()),
        ended => Err(LaunchFailure::node(format!(
            "the probe container failed: {ended:?}"
        ))),
    }
}
