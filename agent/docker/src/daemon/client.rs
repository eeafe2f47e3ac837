//! The engine's side of the runtime: what it can do, and each question put to it.
//!
//! Questions are idempotent: removing what is gone, killing what has ended and creating what exists
//! are no failures.

use super::capabilities::{self, Ability};
use super::errors::{ENGINE, RETRY, TRIES, away, is_absent, rejected, status, words};
use super::failures;
use crate::labels::{LABEL_AGENT, LABEL_LOG_BASE, Place};
use agent_core::{Exit, Signal};
use agent_host::clock;
use agent_host::crash_points::around;
use agent_host::processes::listener_started_us;
use agent_runtime::attempt::LaunchFailure;
use agent_runtime::attempt::exit::ends;
use bollard::models::{
    ContainerCreateBody, ContainerInspectResponse, ContainerStateStatusEnum, NetworkCreateRequest,
};
use bollard::query_parameters::{
    ContainerArchiveInfoOptionsBuilder, CreateContainerOptionsBuilder, EventsOptionsBuilder,
    KillContainerOptionsBuilder, ListContainersOptionsBuilder, ListNetworksOptionsBuilder,
    RemoveContainerOptionsBuilder, WaitContainerOptionsBuilder,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use futures::StreamExt;
use rustix::net::sockopt::socket_peercred;
use std::collections::HashMap;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use tokio::runtime::Handle;

const PROGRAM: &str = "dockerd";
const SOCKET: &str = "unix:///var/run/docker.sock";
/// An answer may wait for a slow disk; a pull is watched by [`PULL_SILENCE`] instead.
const ANSWER_TIMEOUT_S: u64 = 120;

/// A connection to the local engine.
#[derive(Debug)]
pub(crate) struct Engine {
    client: Docker,
    socket: PathBuf,
    /// By which registries know this node.
    pub(crate) logins: Option<PathBuf>,
    ability: Mutex<Arc<Ability>>,
    /// Of the engine.
    pub(crate) version: String,
    /// When a registry was last asked which image a name means, and whether it said so.
    pub(crate) asked: Mutex<HashMap<String, (Instant, bool)>>,
}

/// Where a container stands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Life {
    /// It was never started.
    Created,
    /// It lives.
    Running,
    /// It has lived.
    Ended,
}

/// A container as the engine tells it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) id: String,
    pub(crate) life: Life,
    /// 0 unless it runs.
    pub(crate) process: u32,
    /// Length of the attempt's log before the container wrote to it.
    pub(crate) log_base: u64,
    /// Where it looks for programs; may be empty.
    pub(crate) path: String,
    exit_code: i64,
    out_of_memory: bool,
    /// By the wall clock; absent until it has started.
    pub(crate) started_us: Option<u64>,
    /// By the wall clock; absent while it lives.
    pub(crate) ended_us: Option<u64>,
}

impl Found {
    /// How it ended.
    pub(crate) fn exit(&self, memory_mib: u64) -> Exit {
        let code = i32::try_from(self.exit_code).unwrap_or(-1);
        // The mark is set when any process of the container was killed for memory. One that went on to
        // succeed has not failed.
        if self.out_of_memory && code != 0 {
            let limit = match memory_mib {
                0 => "the node's memory".to_owned(),
                limit => format!("its memory limit of {limit} MiB"),
            };
            return Exit::OutOfMemory {
                message: format!("the container passed {limit}; ask for more with --memory"),
            };
        }
        // The engine tells a signal as 128 plus its number, as a shell does.
        match code {
            129..=192 => Exit::Signaled { signal: code - 128 },
            code => Exit::Exited { code },
        }
    }
}

impl From<ContainerInspectResponse> for Found {
    fn from(answer: ContainerInspectResponse) -> Self {
        let state = answer.state.unwrap_or_default();
        // What has not happened yet has a time before 1970.
        let time_us = |at: Option<String>| {
            let at: jiff::Timestamp = at?.parse().ok()?;
            u64::try_from(at.as_microsecond()).ok()
        };
        let started_us = time_us(state.started_at);
        let life = match state.status {
            Some(ContainerStateStatusEnum::EXITED | ContainerStateStatusEnum::DEAD)
                if started_us.is_some() =>
            {
                Life::Ended
            }
            Some(
                ContainerStateStatusEnum::RUNNING
                | ContainerStateStatusEnum::PAUSED
                | ContainerStateStatusEnum::RESTARTING
                | ContainerStateStatusEnum::REMOVING
                | ContainerStateStatusEnum::STOPPING,
            ) => Life::Running,
            _ => Life::Created,
        };
        let label = |name: &str| answer.config.as_ref()?.labels.as_ref()?.get(name);
        Self {
            life,
            process: state
                .pid
                .and_then(|pid| u32::try_from(pid).ok())
                .unwrap_or(0),
            log_base: label(LABEL_LOG_BASE)
                .and_then(|base| base.parse().ok())
                .unwrap_or(0),
            path: answer
                .config
                .as_ref()
                .and_then(|config| config.env.as_ref())
                .and_then(|variables| variables.iter().find_map(|one| one.strip_prefix("PATH=")))
                .unwrap_or_default()
                .to_owned(),
            exit_code: state.exit_code.unwrap_or(-1),
            started_us,
            ended_us: time_us(state.finished_at),
            out_of_memory: state.oom_killed.unwrap_or(false),
            id: answer.id.unwrap_or_default(),
        }
    }
}

impl Engine {
    /// Connects to the engine of this machine and asks what it can do.
    pub(crate) async fn connect(logins: Option<PathBuf>) -> Result<Self, LaunchFailure> {
        let address = std::env::var("DOCKER_HOST").unwrap_or_default();
        let address = match address.as_str() {
            "" => SOCKET,
            local if local.starts_with("unix://") => local,
            remote => {
                return Err(LaunchFailure::node(format!(
                    "DOCKER_HOST {remote:?} is not a unix socket; containers must run on this node"
                )));
            }
        };
        Self::connect_to(address, logins).await
    }

    /// Connects to the engine that listens there.
    pub(crate) async fn connect_to(
        address: &str,
        logins: Option<PathBuf>,
    ) -> Result<Self, LaunchFailure> {
        let client = Docker::connect_with_unix(address, ANSWER_TIMEOUT_S, API_DEFAULT_VERSION)
            .map_err(away)?;
        let (ability, about) = capabilities::ask(&client).await?;
        Ok(Self {
            client,
            socket: address.trim_start_matches("unix://").into(),
            logins,
            ability: Mutex::new(Arc::new(ability)),
            version: about.server_version.unwrap_or_default(),
            asked: Mutex::default(),
        })
    }

    /// What it can do.
    pub(crate) fn ability(&self) -> Arc<Ability> {
        let ability = self.ability.lock();
        Arc::clone(&ability.unwrap_or_else(PoisonError::into_inner))
    }

    /// Asks again what it can do: one that was restarted may have other settings.
    pub(crate) async fn learn_ability(&self) -> Result<(), LaunchFailure> {
        let (ability, _) = capabilities::ask(&self.client).await?;
        *self.ability.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(ability);
        Ok(())
    }

    /// Where it listens.
    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    /// The file systems as the engine's process sees them, which mounts them in containers.
    pub(crate) fn root(&self) -> PathBuf {
        let peer = || socket_peercred(&UnixStream::connect(&self.socket).ok()?).ok();
        let process = peer().map_or(1, |peer| peer.pid.as_raw_nonzero().get());
        format!("/proc/{process}/root").into()
    }

    /// Whether the engine was started after this moment of CLOCK_BOOTTIME.
    pub(crate) fn has_started_since(&self, boottime_us: u64) -> bool {
        listener_started_us(&self.socket, PROGRAM).is_some_and(|started| started > boottime_us)
    }

    /// Whether the engine remembers that it told a container to end. It forgets that when it ends itself.
    pub(crate) async fn has_stopped(&self, id: &str) -> Result<bool, LaunchFailure> {
        let _place = around(ENGINE, "tell whom it stopped");
        let filters = HashMap::from([("container", vec![id]), ("event", vec!["kill"])]);
        let now = clock::now().wall_us;
        // In whole seconds the newest events would be missing.
        let until = format!("{}.{:06}000", now / 1_000_000, now % 1_000_000);
        let options = EventsOptionsBuilder::default().filters(&filters);
        let options = options.since("1").until(&until).build();
        let mut events = std::pin::pin!(self.client.events(Some(options)));
        while let Some(event) = events.next().await {
            let attributes = event
                .map_err(away)?
                .actor
                .and_then(|actor| actor.attributes);
            let signal = attributes.and_then(|mut attributes| attributes.remove("signal"));
            if signal.is_none_or(|signal| ends(&signal)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// For the log's stream, for images, and for who goes into a container.
    pub(crate) fn client(&self) -> &Docker {
        &self.client
    }

    /// Creates a container, or finds the one that has its name.
    pub(crate) async fn create(
        &self,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<Found, LaunchFailure> {
        let _place = around(ENGINE, "create");
        let options = CreateContainerOptionsBuilder::default().name(name).build();
        match self.client.create_container(Some(options), body).await {
            Ok(_) => {}
            Err(error) if status(&error) == Some(409) => {}
            Err(error) => return Err(rejected(error, failures::start)),
        }
        self.find(name).await?.ok_or_else(|| {
            LaunchFailure::node(format!(
                "container {name} was removed as soon as it was created"
            ))
        })
    }

    /// Starts a container; one that lives already stays as it is.
    pub(crate) async fn start(&self, id: &str) -> Result<(), LaunchFailure> {
        let _place = around(ENGINE, "start");
        let started = self.client.start_container(id, None).await;
        started.map_err(|error| rejected(error, failures::start))
    }

    /// Looks for a container by name or id.
    pub(crate) async fn find(&self, name: &str) -> Result<Option<Found>, LaunchFailure> {
        let _place = around(ENGINE, "find");
        match self.client.inspect_container(name, None).await {
            Ok(answer) => Ok(Some(answer.into())),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(away(error)),
        }
    }

    /// Whether a container has something at this path.
    pub(crate) async fn has_file(&self, id: &str, path: &str) -> Result<bool, LaunchFailure> {
        let _place = around(ENGINE, "look into");
        let options = ContainerArchiveInfoOptionsBuilder::default()
            .path(path)
            .build();
        let asked = self.client.get_container_archive_info(id, Some(options));
        match asked.await {
            Ok(_) => Ok(true),
            // An image may have something else where its folder should be, or links that lead in a circle.
            Err(error) if status(&error).is_some() => Ok(false),
            Err(error) => Err(away(error)),
        }
    }

    /// As [`find`](Self::find), but asks until the engine answers: for whoever must know.
    pub(crate) async fn find_patiently(&self, name: &str) -> Option<Found> {
        loop {
            match self.find(name).await {
                Ok(found) => return found,
                Err(error) => tracing::warn!(container = name, %error, "waiting for the engine"),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    /// Waits until a container does not run. Any answer means that the caller should look.
    pub(crate) async fn wait(&self, id: &str) {
        let _place = around(ENGINE, "wait for");
        let options = WaitContainerOptionsBuilder::default()
            .condition("not-running")
            .build();
        let mut answers = std::pin::pin!(self.client.wait_container(id, Some(options)));
        // An exit code above zero comes as an error of this client; looking tells more in any case.
        let _ = answers.next().await;
    }

    /// Signals a container; one that does not run is left alone.
    pub(crate) async fn kill(&self, name: &str, signal: Signal) -> Result<(), LaunchFailure> {
        let _place = around(ENGINE, "signal");
        let signal = match signal {
            Signal::Terminate => "SIGTERM",
            Signal::Kill => "SIGKILL",
            Signal::Warn(signal) => signal.as_str(),
        };
        let options = KillContainerOptionsBuilder::default()
            .signal(signal)
            .build();
        match self.client.kill_container(name, Some(options)).await {
            Ok(()) => Ok(()),
            Err(error) if matches!(status(&error), Some(404 | 409)) => Ok(()),
            Err(error) => Err(away(error)),
        }
    }

    /// Removes a container, alive or not, with its anonymous volumes.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), LaunchFailure> {
        let _place = around(ENGINE, "remove");
        remove(&self.client, name).await
    }

    /// Creates a network.
    pub(crate) async fn create_network(
        &self,
        network: NetworkCreateRequest,
    ) -> Result<(), LaunchFailure> {
        let _place = around(ENGINE, "create a network");
        match self.client.create_network(network).await {
            Ok(_) => Ok(()),
            Err(error) if status(&error).is_some() => Err(LaunchFailure::node(format!(
                "no network for a gang can be laid here: {}",
                words(error)
            ))),
            Err(error) => Err(away(error)),
        }
    }

    /// Removes a network that no container is part of.
    pub(crate) async fn remove_network(&self, name: &str) -> Result<(), LaunchFailure> {
        let _place = around(ENGINE, "remove a network");
        match self.client.remove_network(name).await {
            Ok(()) => Ok(()),
            Err(error) if is_absent(&error) => Ok(()),
            Err(error) => Err(away(error)),
        }
    }

    /// Names of all networks of this agent.
    pub(crate) async fn networks(&self, place: &Place) -> Result<Vec<String>, LaunchFailure> {
        let _place = around(ENGINE, "list networks");
        let options = ListNetworksOptionsBuilder::default()
            .filters(&of_agent(place))
            .build();
        let networks = self.client.list_networks(Some(options)).await;
        let networks = networks.map_err(away)?.into_iter();
        Ok(networks.filter_map(|network| network.name).collect())
    }

    /// Names of all containers of this agent.
    pub(crate) async fn names(&self, place: &Place) -> Result<Vec<String>, LaunchFailure> {
        let _place = around(ENGINE, "list");
        let options = ListContainersOptionsBuilder::default()
            .all(true)
            .filters(&of_agent(place))
            .build();
        let containers = self
            .client
            .list_containers(Some(options))
            .await
            .map_err(away)?;
        Ok(containers
            .into_iter()
            .filter_map(|container| container.names?.into_iter().next())
            .map(|name| name.trim_start_matches('/').to_owned())
            .collect())
    }
}

/// What tells an agent's own from all that the engine has.
fn of_agent(place: &Place) -> HashMap<&'static str, Vec<String>> {
    HashMap::from([("label", vec![format!("{LABEL_AGENT}={}", place.agent)])])
}

/// The same for whoever has no more of the engine than a way to it.
pub(crate) async fn remove(client: &Docker, name: &str) -> Result<(), LaunchFailure> {
    let options = RemoveContainerOptionsBuilder::default()
        .force(true)
        .v(true)
        .build();
    match client.remove_container(name, Some(options)).await {
        Ok(()) => Ok(()),
        // Gone, or being removed by an earlier question.
        Err(error) if matches!(status(&error), Some(404 | 409)) => Ok(()),
        Err(error) => Err(away(error)),
    }
}

/// A container that is removed in any case, also where its run is given up. What an agent cannot remove any more, the
/// next one finds by its labels.
#[derive(Debug)]
pub(crate) struct Disposable {
    client: Docker,
    id: String,
}

impl Disposable {
    pub(crate) fn new(engine: &Engine, id: String) -> Self {
        let client = engine.client().clone();
        Self { client, id }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }
}

impl Drop for Disposable {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (client, id) = (self.client.clone(), std::mem::take(&mut self.id));
        runtime.spawn(async move {
            for _ in 0..TRIES {
                match remove(&client, &id).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::warn!(container = id, %error, "cannot remove the container yet");
                    }
                }
                tokio::time::sleep(RETRY).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(exit_code: i64, out_of_memory: bool) -> Found {
        Found {
            id: "c".to_owned(),
            life: Life::Ended,
            process: 0,
            log_base: 0,
            path: String::new(),
            exit_code,
            out_of_memory,
            started_us: None,
            ended_us: None,
        }
    }

    #[test]
    fn an_end_is_known_by_its_time_and_one_to_come_by_none() {
        let at = |finished_at: &str| {
            let answer = ContainerInspectResponse {
                state: Some(bollard::models::ContainerState {
                    finished_at: Some(finished_at.to_owned()),
                    ..Default::default()
                }),
                ..Default::default()
            };
            Found::from(answer).ended_us
        };
        let told = "1970-01-01T00:00:07.123456789Z";
        assert_eq!(at(told), Some(7_123_456));
        assert_eq!(at("0001-01-01T00:00:00Z"), None);
    }

    #[test]
    fn an_exit_is_told_as_code_signal_or_out_of_memory() {
        assert_eq!(ended(0, false).exit(0), Exit::Exited { code: 0 });
        assert_eq!(ended(3, false).exit(0), Exit::Exited { code: 3 });
        assert_eq!(ended(143, false).exit(0), Exit::Signaled { signal: 15 });
        assert_eq!(ended(255, false).exit(0), Exit::Exited { code: 255 });
        // A child was killed for memory and the workload coped.
        assert_eq!(ended(0, true).exit(64), Exit::Exited { code: 0 });
        let Exit::OutOfMemory { message } = ended(137, true).exit(64) else {
            panic!("not told as out of memory");
        };
        assert!(message.contains("64 MiB") && message.contains("--memory"));
    }
}
