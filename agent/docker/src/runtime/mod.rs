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
use crate::daemon::client::Engine;
use crate::daemon::errors::{RETRY, TRIES};
use crate::daemon::images;
use crate::environments::Environments;
use crate::image_cache::Pulled;
use crate::labels::Place;
use crate::network::firewall;
use crate::network::gang;
use agent_core::{Assignment, Key, Observation, Signal};
use agent_host::crash_points::around;
use agent_host::{processes, signals};
use agent_runtime::attempt::container::Record;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::exec::{Program, Visit};
use agent_runtime::{NodeContext, Progress, Runtime};
use exit::TOLD;
use futures::StreamExt;
use futures::future::BoxFuture;
use rustix::process::Pid;
use state::{Known, Shared};
use std::collections::BTreeSet;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::task::AbortOnDropHandle;

/// How long those of a container may be looked at that are to hear of a signal, before the engine is asked to send it.
const TELL_WITHIN: Duration = Duration::from_secs(2);
/// How often an engine that was away when the agent started is looked for.
const LOOK_FOR_ENGINE: Duration = Duration::from_secs(5);

/// What is known without an engine of the attempt with this folder: that it was started, and its first process if it still
/// lives. Nothing where it never was.
///
/// # Errors
///
/// What was written down of it cannot be read.
pub fn known_without_engine(
    attempt: &Path,
) -> Result<Option<(Observation, Option<u32>)>, LaunchFailure> {
    let record = Record::read(attempt)?;
    Ok(record.map(|record| {
        let first = processes::first_inside(&record.container);
        (record.running(), first)
    }))
}

/// The local engine, for people.
#[derive(Debug, Clone)]
pub struct About {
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
pub async fn about() -> Result<About, LaunchFailure> {
    let engine = Engine::connect(None).await?;
    Ok(About {
        full_folder: engine.ability().store.full_folder().map(Path::to_owned),
        version: engine.version,
    })
}

/// Runs workloads in containers of the local Docker engine.
#[derive(Debug)]
pub struct DockerRuntime {
    shared: Arc<Shared>,
    /// Keeps [`Shared::images`] and what the engine can do true.
    _following: AbortOnDropHandle<()>,
    /// Keeps the firewall's rules for containers.
    _guarding: AbortOnDropHandle<()>,
}

impl DockerRuntime {
    /// Finds the local engine. Must be called within tokio; fails where no engine answers.
    pub async fn connect(
        context: Arc<NodeContext>,
        agent_folder: &Path,
        images: ImageSettings,
    ) -> Result<Arc<Self>, LaunchFailure> {
        let engine = Engine::connect(images.logins.clone()).await?;
        let place = Place::new(agent_folder, &context.node);
        let kept_out = firewall::keep_containers_out(&engine.ability()).await;
        let mut gang_address = context.address;
        if gang_address.is_some() {
            let able = match kept_out {
                Ok(()) => gang::check(&place).await,
                unable => unable,
            };
            if let Err(why) = able {
                tracing::warn!(%why, "gangs in containers share this node's network");
                gang_address = None;
            }
        }
        let shared = Arc::new(Shared {
            context,
            engine,
            pulled: Pulled::of(agent_folder, images.limit),
            images: Mutex::default(),
            environments: Environments::new(images, place.clone(), agent_folder),
            place,
            gang_address,
            needed: Mutex::default(),
            prepared: Mutex::default(),
            known: Mutex::default(),
            trouble: Mutex::default(),
            handle: Handle::current(),
        });
        let following = tokio::spawn(Arc::clone(&shared).follow_engine());
        let guarding = tokio::spawn(Arc::clone(&shared).guard_firewall());
        Ok(Arc::new(Self {
            shared,
            _following: AbortOnDropHandle::new(following),
            _guarding: AbortOnDropHandle::new(guarding),
        }))
    }

    /// Finds an engine that did not answer when the agent started, as soon as it does.
    pub async fn connect_later(
        context: Arc<NodeContext>,
        agent_folder: &Path,
        images: ImageSettings,
    ) -> Arc<Self> {
        loop {
            tokio::time::sleep(LOOK_FOR_ENGINE).await;
            let found = Self::connect(Arc::clone(&context), agent_folder, images.clone()).await;
            if let Ok(runtime) = found {
                return runtime;
            }
        }
    }

    /// The same as to adopt, from an engine that may be away again.
    pub async fn adopt_patiently(&self, attempts: Vec<Arc<Attempt>>) -> Vec<(Key, Observation)> {
        loop {
            match self.adopt(attempts.clone()).await {
                Ok(found) => return found,
                Err(error) => {
                    tracing::warn!(%error, "the container engine does not tell yet what it runs")
                }
            }
            tokio::time::sleep(LOOK_FOR_ENGINE).await;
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
            let mut known = shared.known();
            match known.get(&key) {
                Some(Known::Starting { .. }) => return,
                Some(Known::Running { seen, .. } | Known::Ended { seen }) => {
                    shared.tell(key, seen.clone());
                    return;
                }
                None => known.insert(key, Known::Starting { pending: None }),
            };
        }
        self.shared
            .handle
            .spawn(async move { shared.launch(attempt).await });
    }

    fn signal(&self, key: Key, signal: Signal) {
        match self.shared.known().get_mut(&key) {
            Some(Known::Starting { pending }) => *pending = Some(signal),
            Some(Known::Running { .. }) => Arc::clone(&self.shared).send(key, signal),
            Some(Known::Ended { .. }) | None => {}
        }
    }

    fn start_beside(
        &self,
        attempt: Arc<Attempt>,
        program: Program,
    ) -> BoxFuture<'static, Result<Visit, String>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move {
            let name = shared.place.name(attempt.key());
            exec::start(&shared.engine, &name, program).await
        })
    }

    fn forget(&self, key: Key) {
        self.shared.prepared().remove(&key);
        self.shared.needed().remove(&key);
        self.shared.environments.forget(key);
        self.shared.known().remove(&key);
        let shared = Arc::clone(&self.shared);
        let name = shared.place.name(key);
        self.shared.handle.spawn(shared.clear_patiently(name));
    }

    fn enforcement(&self, assignment: &Assignment) -> String {
        let shared = &self.shared;
        spec::enforcement(assignment, &shared.context, &shared.engine.ability())
    }

    fn folders(&self) -> Vec<PathBuf> {
        self.shared.engine.ability().store.folders.clone()
    }

    fn images(&self) -> Option<Arc<BTreeSet<String>>> {
        self.shared.images().clone()
    }

    fn try_out(&self) -> BoxFuture<'static, Result<(), LaunchFailure>> {
        let shared = Arc::clone(&self.shared);
        Box::pin(async move { probe::run(&shared.engine, &shared.place).await })
    }

    fn trouble(&self) -> Option<String> {
        let trouble = self.shared.trouble.lock();
        trouble.unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn engine(&self) -> Option<PathBuf> {
        Some(self.shared.engine.socket().to_owned())
    }

    fn gang_address(&self) -> Option<IpAddr> {
        self.shared.gang_address
    }

    fn processes(&self) -> Vec<(Key, u32)> {
        self.shared
            .known()
            .iter()
            .filter_map(|(key, known)| match known {
                // 0: it had ended when it was looked at, and its end is about to be told.
                Known::Running { process, .. } if *process > 0 => Some((*key, *process)),
                Known::Starting { .. } | Known::Running { .. } | Known::Ended { .. } => None,
            })
            .collect()
    }
}

impl Shared {
    /// Looks which images are here whenever the engine says that one came or went. An engine that was away has them
    /// still when it is back, and may have other settings.
    async fn follow_engine(self: Arc<Self>) {
        loop {
            let names = || self.engine.image_names();
            let mut listed = std::pin::pin!(images::listed(self.engine.image_changes(), names));
            while let Some(names) = listed.next().await {
                *self.images() = Some(Arc::new(names));
            }
            tokio::time::sleep(RETRY).await;
            while let Err(error) = self.engine.learn_ability().await {
                tracing::debug!(%error, "waiting for the engine");
                tokio::time::sleep(RETRY).await;
            }
        }
    }

    /// Adds the firewall's rules for containers again when somebody has removed them, as a reload does.
    async fn guard_firewall(self: Arc<Self>) {
        let mut kept = None;
        loop {
            let ability = self.engine.ability();
            let now = Some((ability.bridge.clone(), firewall::listed().await));
            if now != kept {
                let is_first = kept.is_none();
                let trouble = match firewall::keep_containers_out(&ability).await {
                    Ok(()) => None,
                    // No container has a way to anything.
                    Err(_) if ability.bridge.is_none() => None,
                    Err(why) => Some(format!(
                        "containers reach what a cloud tells its machines alone, as the node's credentials: {why}"
                    )),
                };
                self.take_trouble(trouble);
                kept = Some((ability.bridge.clone(), firewall::listed().await));
                if !is_first && kept != now {
                    tracing::warn!(
                        "somebody had removed the firewall's rules for containers: they are there again"
                    );
                }
            }
            tokio::time::sleep(firewall::LOOK_EVERY).await;
        }
    }

    fn take_trouble(&self, trouble: Option<String>) {
        let mut known = self.trouble.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(trouble) = trouble.as_deref().filter(|_| trouble != *known) {
            tracing::warn!("{trouble}");
        }
        *known = trouble;
    }

    fn send(self: Arc<Self>, key: Key, signal: Signal) {
        let handle = self.handle.clone();
        handle.spawn(async move {
            let name = self.place.name(key);
            let shared = Arc::clone(&self);
            // Whoever looks at a process that hangs in a driver may hang, too.
            let told = tokio::task::spawn_blocking(move || shared.reach(key, signal));
            if let Ok(Ok(true)) = tokio::time::timeout(TELL_WITHIN, told).await {
                return;
            }
            for _ in 0..TRIES {
                match self.engine.kill(&name, signal).await {
                    Ok(()) => return,
                    Err(error) => {
                        tracing::warn!(member = %key, %error, "cannot signal the container yet");
                    }
                }
                tokio::time::sleep(RETRY).await;
            }
        });
    }

    /// Has the command end, and what a shell has started, or warns whoever listens: by way of the engine those would be
    /// told, too, that do no more than load data. Whether that is done.
    fn reach(&self, key: Key, signal: Signal) -> bool {
        let (process, told) = match self.known().get(&key) {
            Some(Known::Running {
                process, folder, ..
            }) => (Pid::from_raw(process.cast_signed()), folder.join(TOLD)),
            _ => return false,
        };
        // The first process waits for the command, which is its oldest child, and for whatever else has lost its parent.
        let mut started = process.map(processes::children).into_iter().flatten();
        match signal {
            // A program that saves its work takes a second time for the last word.
            Signal::Terminate if told.exists() => true,
            Signal::Terminate | Signal::Kill => {
                let _place = around("tell", "a container to end");
                let is_told =
                    signal == Signal::Terminate && started.next().is_some_and(signals::terminate);
                // Also before the engine is asked to: its events do not say who asked.
                if let Err(error) = fs::write(&told, "") {
                    tracing::warn!(member = %key, %error, "nobody will know that this agent told it to end");
                }
                is_told
            }
            Signal::Warn(_) => {
                let program = started.next();
                program.is_some_and(|program| signals::warn(program, signals::kernels(signal)))
            }
        }
    }
}
