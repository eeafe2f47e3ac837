//! Implements [`Runtime`] for containers.

mod adoption;
pub(crate) mod exit;
mod launch;
mod pull;
mod state;
#[cfg(test)]
pub(crate) mod tests;

use crate::ImageSettings;
use crate::container::spec;
use crate::container::{exec, probe};
use crate::daemon::client::Daemon;
use crate::daemon::errors::{MAX_TRIES, RETRY_INTERVAL};
use crate::daemon::images;
use crate::environments::Environments;
use crate::image_cache::PulledImages;
use crate::labels::Owner;
use crate::network::firewall;
use crate::network::gang;
use agent_core::{Assignment, Key, Observation, Signal};
use agent_host::crash_points::around;
use agent_host::{processes, signals};
use agent_runtime::attempt::container::ContainerRecord;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::exec::{ExecCommand, ExecSession};
use agent_runtime::{NodeContext, Progress, Runtime};
use exit::STOP_MARKER;
use futures::StreamExt;
use futures::future::BoxFuture;
use rustix::process::Pid;
use state::{RankState, Shared};
use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

/// Time limit for signalling a container's processes directly, before falling back to the daemon.
const DIRECT_SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// Returns an attempt's recorded start and its init PID if alive, or `None` if it never started.
///
/// # Errors
///
/// Fails if the container record cannot be read.
pub fn inspect_without_daemon(
    attempt: &Path,
) -> Result<Option<(Observation, Option<u32>)>, LaunchFailure> {
    let record = ContainerRecord::read(attempt)?;
    Ok(record.map(|record| {
        let first = processes::container_init(&record.container);
        (record.running(), first)
    }))
}

/// Diagnostic information about the local Docker daemon.
#[derive(Debug, Clone)]
pub struct DaemonInfo {
    pub version: String,
    /// A storage folder whose disk is nearly full, if any.
    pub full_folder: Option<PathBuf>,
}

/// Queries the local Docker daemon.
///
/// # Errors
///
/// Fails if the daemon does not respond.
pub async fn daemon_info() -> Result<DaemonInfo, LaunchFailure> {
    let daemon = Daemon::connect(None).await?;
    Ok(DaemonInfo {
        full_folder: daemon
            .capabilities()
            .store
            .full_folder()
            .map(Path::to_owned),
        version: daemon.version,
    })
}

/// Runs workloads in containers on the local Docker daemon.
#[derive(Debug)]
pub struct DockerRuntime {
    shared: Arc<Shared>,
    /// Keeps the image list and the daemon's capabilities up to date.
    _daemon_task: AbortOnDropHandle<()>,
    /// Restores the container firewall rules.
    _firewall_task: AbortOnDropHandle<()>,
}

impl DockerRuntime {
    /// Connects to the local daemon. Must be called within a tokio runtime.
    pub async fn connect(
        context: Arc<NodeContext>,
        agent_folder: &Path,
        images: ImageSettings,
    ) -> Result<Arc<Self>, LaunchFailure> {
        let daemon = Daemon::connect(images.credentials_file.clone()).await?;
        let owner = Owner::new(agent_folder, &context.node);
        let firewall_result = firewall::ensure_rules(&daemon.capabilities()).await;
        let mut gang_address = context.address;
        if gang_address.is_some() {
            let support = match firewall_result {
                Ok(()) => gang::check(&owner).await,
                failed => failed,
            };
            if let Err(error) = support {
                tracing::warn!(%error, "private networks for multi-node runs are unavailable, using host networking");
                gang_address = None;
            }
        }
        let shared = Arc::new(Shared {
            context,
            daemon,
            pulled: PulledImages::of(agent_folder, images.limit),
            images: Mutex::default(),
            environments: Environments::new(images, owner.clone(), agent_folder),
            owner,
            gang_address,
            pinned: Mutex::default(),
            prepared: Mutex::default(),
            ranks: Mutex::default(),
            health_warning: Mutex::default(),
            handle: Handle::current(),
        });
        let daemon_task = tokio::spawn(Arc::clone(&shared).watch_daemon());
        let firewall_task = tokio::spawn(Arc::clone(&shared).guard_firewall());
        Ok(Arc::new(Self {
            shared,
            _daemon_task: AbortOnDropHandle::new(daemon_task),
            _firewall_task: AbortOnDropHandle::new(firewall_task),
        }))
    }

    /// Retries until a daemon that was down at agent start-up responds.
    pub async fn connect_later(
        context: Arc<NodeContext>,
        agent_folder: &Path,
        images: ImageSettings,
    ) -> Arc<Self> {
        loop {
            tokio::time::sleep(RECONNECT_INTERVAL).await;
            let found = Self::connect(Arc::clone(&context), agent_folder, images.clone()).await;
            if let Ok(runtime) = found {
                return runtime;
            }
        }
    }

    /// Takes over the attempts that were recorded before the agent restarted, retrying until Docker responds.
    pub async fn adopt_with_retry(&self, attempts: Vec<Arc<Attempt>>) -> Vec<(Key, Observation)> {
        loop {
            match self.adopt(attempts.clone()).await {
                Ok(found) => return found,
                Err(error) => {
                    tracing::warn!(%error, "failed to adopt containers, retrying")
                }
            }
            tokio::time::sleep(RECONNECT_INTERVAL).await;
        }
    }
}

impl Runtime for DockerRuntime {
    fn name(&self) -> &'static str {
        "docker"
    }

    fn adopt(
        &self,
        attempts: Vec<Arc<Attempt>>,
    ) -> BoxFuture<'_, Result<Vec<(Key, Observation)>, LaunchFailure>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.adopt(attempts).await })
    }

    fn prepare(
        self: Arc<Self>,
        attempt: Arc<Attempt>,
        progress: Progress,
    ) -> BoxFuture<'static, Result<(), LaunchFailure>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { shared.prepare(&attempt, &progress).await })
    }

    fn start(&self, attempt: Arc<Attempt>) {
        let shared = Arc::clone(&self.shared);
        let key = attempt.key();
        {
            let mut ranks = shared.ranks();
            match ranks.get(&key) {
                Some(RankState::Starting { .. }) => return,
                Some(RankState::Running { observation, .. } | RankState::Ended { observation }) => {
                    shared.report(key, observation.clone());
                    return;
                }
                None => ranks.insert(key, RankState::Starting { pending: None }),
            };
        }
        self.shared
            .handle
            .spawn(async move { shared.launch(attempt).await });
    }

    fn signal(&self, key: Key, signal: Signal) {
        match self.shared.ranks().get_mut(&key) {
            Some(RankState::Starting { pending }) => *pending = Some(signal),
            Some(RankState::Running { .. }) => Arc::clone(&self.shared).send(key, signal),
            Some(RankState::Ended { .. }) | None => {}
        }
    }

    fn exec(
        &self,
        attempt: Arc<Attempt>,
        program: ExecCommand,
    ) -> BoxFuture<'static, Result<ExecSession, String>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let name = shared.owner.container_name(attempt.key());
            exec::start(&shared.daemon, &name, program).await
        })
    }

    fn forget(&self, key: Key) {
        self.shared.prepared().remove(&key);
        self.shared.pinned().remove(&key);
        self.shared.environments.forget(key);
        self.shared.ranks().remove(&key);
        let shared = Arc::clone(&self.shared);
        let name = shared.owner.container_name(key);
        self.shared.handle.spawn(shared.clean_up_with_retry(name));
    }

    fn enforcement(&self, assignment: &Assignment) -> String {
        let shared = &self.shared;
        spec::enforcement(assignment, &shared.context, &shared.daemon.capabilities())
    }

    fn storage_folders(&self) -> Vec<PathBuf> {
        self.shared.daemon.capabilities().store.folders.clone()
    }

    fn images(&self) -> Option<Arc<BTreeSet<String>>> {
        self.shared.images().clone()
    }

    fn probe(&self) -> BoxFuture<'static, Result<(), LaunchFailure>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { probe::run(&shared.daemon, &shared.owner).await })
    }

    fn health_problem(&self) -> Option<String> {
        let trouble = self.shared.health_warning.lock();
        trouble.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn daemon_socket(&self) -> Option<PathBuf> {
        Some(self.shared.daemon.socket().to_owned())
    }

    fn gang_address(&self) -> Option<IpAddr> {
        self.shared.gang_address
    }

    fn processes(&self) -> Vec<(Key, u32)> {
        self.shared
            .ranks()
            .iter()
            .filter_map(|(key, state)| match state {
                // Skip PID 0, which means that the container has exited and the exit is about to be reported.
                RankState::Running { process, .. } if *process > 0 => Some((*key, *process)),
                RankState::Starting { .. }
                | RankState::Running { .. }
                | RankState::Ended { .. } => None,
            })
            .collect()
    }
}

impl Shared {
    /// Refreshes the image list on each image event, and the capabilities after the daemon reconnects.
    async fn watch_daemon(self: Arc<Self>) {
        loop {
            let names = || self.daemon.image_names();
            let mut listed =
                std::pin::pin!(images::watch_names(self.daemon.image_changes(), names));
            while let Some(names) = listed.next().await {
                *self.images() = Some(Arc::new(names));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            while let Err(error) = self.daemon.refresh_capabilities().await {
                tracing::debug!(%error, "waiting for the Docker daemon");
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }

    /// Restores the container firewall rules when they are removed, for example by a reload.
    async fn guard_firewall(self: Arc<Self>) {
        let mut previous = None;
        loop {
            let capabilities = self.daemon.capabilities();
            let now = Some((capabilities.bridge.clone(), firewall::list_rules().await));
            if now != previous {
                let is_first = previous.is_none();
                let trouble = match firewall::ensure_rules(&capabilities).await {
                    Ok(()) => None,
                    // Ignore the firewall error if Docker has no bridge, because containers then have no network.
                    Err(_) if capabilities.bridge.is_none() => None,
                    Err(error) => Some(format!(
                        "containers can reach the cloud metadata service, which exposes the node's \
                         credentials: {error}"
                    )),
                };
                self.set_health_warning(trouble);
                previous = Some((capabilities.bridge.clone(), firewall::list_rules().await));
                if !is_first && previous != now {
                    tracing::warn!("restored missing container firewall rules");
                }
            }
            tokio::time::sleep(firewall::CHECK_INTERVAL).await;
        }
    }

    fn set_health_warning(&self, trouble: Option<String>) {
        let mut current = self
            .health_warning
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        if let Some(trouble) = trouble.as_deref().filter(|_| trouble != *current) {
            tracing::warn!("{trouble}");
        }
        *current = trouble;
    }

    fn send(self: Arc<Self>, key: Key, signal: Signal) {
        let handle = self.handle.clone();
        handle.spawn(async move {
            let name = self.owner.container_name(key);
            let shared = Arc::clone(&self);
            // Use a separate thread and a timeout, because reading /proc can block on a process stuck in a driver.
            let sent = tokio::task::spawn_blocking(move || shared.signal_directly(key, signal));
            if let Ok(Ok(true)) = tokio::time::timeout(DIRECT_SIGNAL_TIMEOUT, sent).await {
                return;
            }
            for _ in 0..MAX_TRIES {
                match self.daemon.kill(&name, signal).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::warn!(member = %key, %error, "failed to signal the container, retrying");
                    }
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        });
    }

    /// Signals the workload directly, because Docker would also signal its data loaders. Returns true on success.
    fn signal_directly(&self, key: Key, signal: Signal) -> bool {
        let (process, marker) = match self.ranks().get(&key) {
            Some(RankState::Running {
                process, folder, ..
            }) => (
                Pid::from_raw(process.cast_signed()),
                folder.join(STOP_MARKER),
            ),
            _ => return false,
        };
        // The command is init's oldest child. Any other children are reparented orphans.
        let mut children = process.map(processes::children).into_iter().flatten();
        match signal {
            // Send SIGTERM only once, because a second one would make the workload abort its checkpoint.
            Signal::Terminate if marker.exists() => true,
            Signal::Terminate | Signal::Kill => {
                let _crash_point = around("send", "a container stop request");
                let is_sent =
                    signal == Signal::Terminate && children.next().is_some_and(signals::terminate);
                // Record in a file that the agent requested this stop, even if the daemon sends the signal. Docker's
                // events do not say who asked for a stop.
                if let Err(error) = fs::write(&marker, "") {
                    tracing::warn!(member = %key, %error, "failed to write the stop marker");
                }
                is_sent
            }
            Signal::Warn(_) => {
                let program = children.next();
                program.is_some_and(|program| signals::warn(program, signals::to_os_signal(signal)))
            }
        }
    }
}
