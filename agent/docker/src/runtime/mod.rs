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

/// How long those of a container may be looked at that are to hear of a signal, before the engine is asked to send it.
const DIRECT_SIGNAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often an engine that was away when the agent started is looked for.
const RECONNECT_INTERVAL: Duration = Duration::from_secs(5);

/// What is known without an engine of the attempt with this folder: that it was started, and its first process if it still
/// lives. Nothing where it never was.
///
/// # Errors
///
/// What was written down of it cannot be read.
pub fn inspect_without_daemon(
    attempt: &Path,
) -> Result<Option<(Observation, Option<u32>)>, LaunchFailure> {
    let record = ContainerRecord::read(attempt)?;
    Ok(record.map(|record| {
        let first = processes::container_init(&record.container);
        (record.running(), first)
    }))
}

/// The local engine, for people.
#[derive(Debug, Clone)]
pub struct DaemonInfo {
    /// Its version.
    pub version: String,
    /// Where it keeps images or what containers write, if that disk is nearly full.
    pub full_folder: Option<PathBuf>,
}

/// Asks the local engine what it is.
///
/// # Errors
///
/// None answers.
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

/// Runs workloads in containers of the local Docker engine.
#[derive(Debug)]
pub struct DockerRuntime {
    shared: Arc<Shared>,
    /// Keeps [`Shared::images`] and what the engine can do true.
    _daemon_task: AbortOnDropHandle<()>,
    /// Keeps the firewall's rules for containers.
    _firewall_task: AbortOnDropHandle<()>,
}

impl DockerRuntime {
    /// Finds the local engine. Must be called within tokio; fails where no engine answers.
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
                tracing::warn!(%error, "gang networks are unavailable, using host networking");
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

    /// Finds an engine that did not answer when the agent started, as soon as it does.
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

    /// The same as to adopt, from an engine that may be away again.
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
                // 0: it had ended when it was looked at, and its end is about to be told.
                RankState::Running { process, .. } if *process > 0 => Some((*key, *process)),
                RankState::Starting { .. }
                | RankState::Running { .. }
                | RankState::Ended { .. } => None,
            })
            .collect()
    }
}

impl Shared {
    /// Looks which images are here whenever the engine says that one came or went. An engine that was away has them
    /// still when it is back, and may have other settings.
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

    /// Adds the firewall's rules for containers again when somebody has removed them, as a reload does.
    async fn guard_firewall(self: Arc<Self>) {
        let mut previous = None;
        loop {
            let capabilities = self.daemon.capabilities();
            let now = Some((capabilities.bridge.clone(), firewall::list_rules().await));
            if now != previous {
                let is_first = previous.is_none();
                let trouble = match firewall::ensure_rules(&capabilities).await {
                    Ok(()) => None,
                    // No container has a way to anything.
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
            // Whoever looks at a process that hangs in a driver may hang, too.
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

    /// Has the command end, and what a shell has started, or warns whoever listens: by way of the engine those would be
    /// told, too, that do no more than load data. Whether that is done.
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
        // The first process waits for the command, which is its oldest child, and for whatever else has lost its parent.
        let mut children = process.map(processes::children).into_iter().flatten();
        match signal {
            // A program that saves its work takes a second time for the last word.
            Signal::Terminate if marker.exists() => true,
            Signal::Terminate | Signal::Kill => {
                let _crash_point = around("tell", "a container to end");
                let is_sent =
                    signal == Signal::Terminate && children.next().is_some_and(signals::terminate);
                // Also before the engine is asked to: its events do not say who asked.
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
