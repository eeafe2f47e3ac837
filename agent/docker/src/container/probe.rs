//! Finds out whether containers start here, with one that does nothing.

use super::spec::{self, Limits};
use crate::daemon::client::{Disposable, Engine};
use crate::daemon::errors::rejected;
use crate::daemon::failures;
use crate::labels::Place;
use agent_core::Exit;
use agent_runtime::attempt::LaunchFailure;
use bollard::models::{ContainerCreateBody, HostConfig};

/// Every container has it from the engine, whatever its image is.
const NOTHING: [&str; 2] = ["/sbin/docker-init", "--version"];

/// Starts one from any image that is here. Where there is none, an engine that answers is as good as it gets.
pub(crate) async fn run(engine: &Engine, place: &Place) -> Result<(), LaunchFailure> {
    engine.learn_ability().await?;
    let Some(image) = engine.image_names().await?.into_iter().next() else {
        return Ok(());
    };
    let ability = engine.ability();
    let network = ability.bridge.as_ref().map_or("none", |_| spec::BRIDGE);
    let body = ContainerCreateBody {
        image: Some(image),
        entrypoint: Some(NOTHING.map(str::to_owned).into()),
        labels: Some([place.label()].into()),
        healthcheck: Some(spec::health(None)),
        host_config: Some(HostConfig {
            init: Some(true),
            network_mode: Some(network.to_owned()),
            ..spec::held(Limits::default(), &ability)
        }),
        ..ContainerCreateBody::default()
    };
    let refused = |error| rejected(error, failures::start);
    let created = engine.client().create_container(None, body).await;
    let container = Disposable::new(engine, created.map_err(refused)?.id);
    engine.start(container.id()).await?;
    engine.wait(container.id()).await;
    match engine
        .find(container.id())
        .await?
        .map(|found| found.exit(0))
    {
        Some(Exit::Exited { code: 0 }) => Ok(()),
        ended => Err(LaunchFailure::node(format!(
            "a container that does nothing ended as {ended:?}"
        ))),
    }
}
