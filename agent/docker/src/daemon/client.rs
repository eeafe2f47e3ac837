//! Container and network requests to the Docker daemon.
//!
//! Requests are idempotent: removing a missing container, killing an exited one and creating an existing one succeed.

use super::capabilities::{self, Capabilities};
use super::errors::{
    DAEMON_REQUEST, MAX_TRIES, RETRY_INTERVAL, error_message, is_not_found, rejected, status,
    unavailable,
};
use super::failures;
use crate::labels::{LABEL_AGENT, LABEL_LOG_BASE, Owner};
use agent_core::{Exit, Signal};
use agent_host::clock;
use agent_host::crash_points::around;
use agent_host::processes::listener_started_us;
use agent_runtime::attempt::LaunchFailure;
use agent_runtime::attempt::exit::is_stop_signal;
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
/// Timeout of a daemon request, long enough for slow disks. Image pulls have their own idle timeout.
const REQUEST_TIMEOUT_S: u64 = 120;

/// A connection to the local Docker daemon.
#[derive(Debug)]
pub(crate) struct Daemon {
    client: Docker,
    socket: PathBuf,
    pub(crate) credentials_file: Option<PathBuf>,
    capabilities: Mutex<Arc<Capabilities>>,
    pub(crate) version: String,
    /// Time of the last registry lookup for each image name, and whether it succeeded.
    pub(crate) registry_lookups: Mutex<HashMap<String, (Instant, bool)>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ContainerStatus {
    /// Created but never started.
    Created,
    /// Started and not yet exited.
    Running,
    Ended,
}

/// The result of inspecting a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ContainerInfo {
    pub(crate) id: String,
    pub(crate) lifecycle: ContainerStatus,
    /// PID of the init process, or 0 if not running.
    pub(crate) process: u32,
    /// Length of the attempt's log before the container wrote to it.
    pub(crate) log_base: u64,
    /// The container's `PATH`. May be empty.
    pub(crate) path: String,
    exit_code: i64,
    out_of_memory: bool,
    /// Wall-clock start time.
    pub(crate) started_us: Option<u64>,
    /// Wall-clock exit time.
    pub(crate) ended_us: Option<u64>,
}

impl ContainerInfo {
    pub(crate) fn exit(&self, memory_mib: u64) -> Exit {
        let code = i32::try_from(self.exit_code).unwrap_or(-1);
        // Docker sets the OOM flag if any process was killed, so ignore the flag if the container succeeded.
        if self.out_of_memory && code != 0 {
            let limit = match memory_mib {
                0 => "the node's memory".to_owned(),
                limit => format!("its memory limit of {limit} MiB"),
            };
            return Exit::OutOfMemory {
                message: format!("the container exceeded {limit}; request more with --memory"),
            };
        }
        // Docker reports a signal as 128 plus its number, like a shell.
        match code {
            129..=192 => Exit::Signaled { signal: code - 128 },
            code => Exit::Exited { code },
        }
    }
}

impl From<ContainerInspectResponse> for ContainerInfo {
    fn from(response: ContainerInspectResponse) -> Self {
        let state = response.state.unwrap_or_default();
        // Map a time before 1970 to `None`: Docker uses such times for events that have not happened.
        let time_us = |at: Option<String>| {
            let at: jiff::Timestamp = at?.parse().ok()?;
            u64::try_from(at.as_microsecond()).ok()
        };
        let started_us = time_us(state.started_at);
        let lifecycle = match state.status {
            Some(ContainerStateStatusEnum::EXITED | ContainerStateStatusEnum::DEAD)
                if started_us.is_some() =>
            {
                ContainerStatus::Ended
            }
            Some(
                ContainerStateStatusEnum::RUNNING
                | ContainerStateStatusEnum::PAUSED
                | ContainerStateStatusEnum::RESTARTING
                | ContainerStateStatusEnum::REMOVING
                | ContainerStateStatusEnum::STOPPING,
            ) => ContainerStatus::Running,
            _ => ContainerStatus::Created,
        };
        let label = |name: &str| response.config.as_ref()?.labels.as_ref()?.get(name);
        Self {
            lifecycle,
            process: state
                .pid
                .and_then(|pid| u32::try_from(pid).ok())
                .unwrap_or(0),
            log_base: label(LABEL_LOG_BASE)
                .and_then(|base| base.parse().ok())
                .unwrap_or(0),
            path: response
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
            id: response.id.unwrap_or_default(),
        }
    }
}

impl Daemon {
    pub(crate) async fn connect(credentials_file: Option<PathBuf>) -> Result<Self, LaunchFailure> {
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
        Self::connect_to(address, credentials_file).await
    }

    pub(crate) async fn connect_to(
        address: &str,
        credentials_file: Option<PathBuf>,
    ) -> Result<Self, LaunchFailure> {
        let client = Docker::connect_with_unix(address, REQUEST_TIMEOUT_S, API_DEFAULT_VERSION)
            .map_err(unavailable)?;
        let (capabilities, info) = capabilities::query(&client).await?;
        Ok(Self {
            client,
            socket: address.trim_start_matches("unix://").into(),
            credentials_file,
            capabilities: Mutex::new(Arc::new(capabilities)),
            version: info.server_version.unwrap_or_default(),
            registry_lookups: Mutex::default(),
        })
    }

    pub(crate) fn capabilities(&self) -> Arc<Capabilities> {
        let capabilities = self.capabilities.lock();
        Arc::clone(&capabilities.unwrap_or_else(PoisonError::into_inner))
    }

    /// Queries the capabilities again, because a restarted daemon may have different settings.
    pub(crate) async fn refresh_capabilities(&self) -> Result<(), LaunchFailure> {
        let (capabilities, _) = capabilities::query(&self.client).await?;
        *self
            .capabilities
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = Arc::new(capabilities);
        Ok(())
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns the root of the daemon's mount namespace, in which bind mounts are resolved.
    pub(crate) fn root(&self) -> PathBuf {
        let peer = || socket_peercred(&UnixStream::connect(&self.socket).ok()?).ok();
        let process = peer().map_or(1, |peer| peer.pid.as_raw_nonzero().get());
        format!("/proc/{process}/root").into()
    }

    pub(crate) fn has_started_since(&self, boottime_us: u64) -> bool {
        listener_started_us(&self.socket, PROGRAM).is_some_and(|started| started > boottime_us)
    }

    /// Returns whether the daemon sent the container a stop signal. The daemon forgets this when it restarts.
    pub(crate) async fn has_stopped(&self, id: &str) -> Result<bool, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "list stop events");
        let filters = HashMap::from([("container", vec![id]), ("event", vec!["kill"])]);
        let now = clock::now().wall_us;
        // Use sub-second precision, because rounding to seconds would miss the newest events.
        let until = format!("{}.{:06}000", now / 1_000_000, now % 1_000_000);
        let options = EventsOptionsBuilder::default().filters(&filters);
        let options = options.since("1").until(&until).build();
        let mut events = std::pin::pin!(self.client.events(Some(options)));
        while let Some(event) = events.next().await {
            let attributes = event
                .map_err(unavailable)?
                .actor
                .and_then(|actor| actor.attributes);
            let signal = attributes.and_then(|mut attributes| attributes.remove("signal"));
            if signal.is_none_or(|signal| is_stop_signal(&signal)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    pub(crate) fn client(&self) -> &Docker {
        &self.client
    }

    /// Creates a container, or returns the existing one with that name.
    pub(crate) async fn create(
        &self,
        name: &str,
        body: ContainerCreateBody,
    ) -> Result<ContainerInfo, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "create");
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

    /// Starts a container. Does nothing if it is already running.
    pub(crate) async fn start(&self, id: &str) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "start");
        let started = self.client.start_container(id, None).await;
        started.map_err(|error| rejected(error, failures::start))
    }

    pub(crate) async fn find(&self, name: &str) -> Result<Option<ContainerInfo>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "find");
        match self.client.inspect_container(name, None).await {
            Ok(response) => Ok(Some(response.into())),
            Err(error) if is_not_found(&error) => Ok(None),
            Err(error) => Err(unavailable(error)),
        }
    }

    pub(crate) async fn has_file(&self, id: &str, path: &str) -> Result<bool, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "check for a file");
        let options = ContainerArchiveInfoOptionsBuilder::default()
            .path(path)
            .build();
        let request = self.client.get_container_archive_info(id, Some(options));
        match request.await {
            Ok(_) => Ok(true),
            // Treat other error responses as "no such file", e.g. for a symlink loop or a parent that is a file.
            Err(error) if status(&error).is_some() => Ok(false),
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Like [`find`](Self::find), but retries until the daemon responds.
    pub(crate) async fn find_with_retry(&self, name: &str) -> Option<ContainerInfo> {
        loop {
            match self.find(name).await {
                Ok(found) => return found,
                Err(error) => {
                    tracing::warn!(container = name, %error, "waiting for the Docker daemon")
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits until a container is not running. Also returns on errors, so the caller must inspect it.
    pub(crate) async fn wait(&self, id: &str) {
        let _crash_point = around(DAEMON_REQUEST, "wait for");
        let options = WaitContainerOptionsBuilder::default()
            .condition("not-running")
            .build();
        let mut responses = std::pin::pin!(self.client.wait_container(id, Some(options)));
        // Ignore the result: bollard treats a non-zero exit code as an error, and the caller inspects the container.
        let _ = responses.next().await;
    }

    /// Signals a container. Does nothing if it is not running.
    pub(crate) async fn kill(&self, name: &str, signal: Signal) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "signal");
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
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Force-removes a container and its anonymous volumes.
    pub(crate) async fn remove(&self, name: &str) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "remove");
        remove(&self.client, name).await
    }

    pub(crate) async fn create_network(
        &self,
        network: NetworkCreateRequest,
    ) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "create a network");
        match self.client.create_network(network).await {
            Ok(_) => Ok(()),
            Err(error) if status(&error).is_some() => Err(LaunchFailure::node(format!(
                "failed to create the private network between the run's nodes: {}",
                error_message(error)
            ))),
            Err(error) => Err(unavailable(error)),
        }
    }

    pub(crate) async fn remove_network(&self, name: &str) -> Result<(), LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "remove a network");
        match self.client.remove_network(name).await {
            Ok(()) => Ok(()),
            Err(error) if is_not_found(&error) => Ok(()),
            Err(error) => Err(unavailable(error)),
        }
    }

    pub(crate) async fn networks(&self, owner: &Owner) -> Result<Vec<String>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "list networks");
        let options = ListNetworksOptionsBuilder::default()
            .filters(&owner_filter(owner))
            .build();
        let networks = self.client.list_networks(Some(options)).await;
        let networks = networks.map_err(unavailable)?.into_iter();
        Ok(networks.filter_map(|network| network.name).collect())
    }

    pub(crate) async fn container_names(
        &self,
        owner: &Owner,
    ) -> Result<Vec<String>, LaunchFailure> {
        let _crash_point = around(DAEMON_REQUEST, "list");
        let options = ListContainersOptionsBuilder::default()
            .all(true)
            .filters(&owner_filter(owner))
            .build();
        let containers = self
            .client
            .list_containers(Some(options))
            .await
            .map_err(unavailable)?;
        Ok(containers
            .into_iter()
            .filter_map(|container| container.names?.into_iter().next())
            .map(|name| name.trim_start_matches('/').to_owned())
            .collect())
    }
}

fn owner_filter(owner: &Owner) -> HashMap<&'static str, Vec<String>> {
    HashMap::from([("label", vec![format!("{LABEL_AGENT}={}", owner.agent)])])
}

/// Force-removes a container using only a bollard client.
pub(crate) async fn remove(client: &Docker, name: &str) -> Result<(), LaunchFailure> {
    let options = RemoveContainerOptionsBuilder::default()
        .force(true)
        .v(true)
        .build();
    match client.remove_container(name, Some(options)).await {
        Ok(()) => Ok(()),
        // Already removed, or removal is in progress.
        Err(error) if matches!(status(&error), Some(404 | 409)) => Ok(()),
        Err(error) => Err(unavailable(error)),
    }
}

/// Removes a container on drop. If removal fails, the agent finds the container by its labels after a restart.
#[derive(Debug)]
pub(crate) struct ContainerGuard {
    client: Docker,
    id: String,
}

impl ContainerGuard {
    pub(crate) fn new(daemon: &Daemon, id: String) -> Self {
        let client = daemon.client().clone();
        Self { client, id }
    }

    pub(crate) fn id(&self) -> &str {
        &self.id
    }
}

impl Drop for ContainerGuard {
    fn drop(&mut self) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        let (client, id) = (self.client.clone(), std::mem::take(&mut self.id));
        runtime.spawn(async move {
            for _ in 0..MAX_TRIES {
                match remove(&client, &id).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::warn!(container = id, %error, "failed to remove the container, retrying");
                    }
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(exit_code: i64, out_of_memory: bool) -> ContainerInfo {
        ContainerInfo {
            id: "c".to_owned(),
            lifecycle: ContainerStatus::Ended,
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
    fn parses_exit_time_and_treats_zero_time_as_none() {
        let at = |finished_at: &str| {
            let response = ContainerInspectResponse {
                state: Some(bollard::models::ContainerState {
                    finished_at: Some(finished_at.to_owned()),
                    ..Default::default()
                }),
                ..Default::default()
            };
            ContainerInfo::from(response).ended_us
        };
        let timestamp = "1970-01-01T00:00:07.123456789Z";
        assert_eq!(at(timestamp), Some(7_123_456));
        assert_eq!(at("0001-01-01T00:00:00Z"), None);
    }

    #[test]
    fn classifies_exit_as_code_signal_or_oom() {
        assert_eq!(ended(0, false).exit(0), Exit::Exited { code: 0 });
        assert_eq!(ended(3, false).exit(0), Exit::Exited { code: 3 });
        assert_eq!(ended(143, false).exit(0), Exit::Signaled { signal: 15 });
        assert_eq!(ended(255, false).exit(0), Exit::Exited { code: 255 });
        // A child was OOM-killed, but the workload succeeded.
        assert_eq!(ended(0, true).exit(64), Exit::Exited { code: 0 });
        let Exit::OutOfMemory { message } = ended(137, true).exit(64) else {
            panic!("expected an out-of-memory exit");
        };
        assert!(message.contains("64 MiB") && message.contains("--memory"));
    }
}
