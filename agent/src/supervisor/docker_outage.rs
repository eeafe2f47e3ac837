//! Handles containers while the Docker daemon is down, e.g. when it is upgraded together with the agent. The containers
//! keep running, and their state is reconciled when the daemon returns.

use super::event::Event;
use super::state::{Supervisor, runtime_name};
use crate::config::AgentError;
use agent_core::{Action, Key, Observation, Signal};
use agent_docker::{DockerRuntime, inspect_without_daemon, stopped_by_daemon};
use agent_host::clock;
use agent_runtime::Runtime as _;
use agent_runtime::attempt::{Attempt, records};
use std::sync::Arc;

impl Supervisor {
    /// Takes over the previous agent's containers from their start records on disk. Some may have exited since.
    pub(super) fn adopt_without_docker(
        &mut self,
        attempts: &[Arc<Attempt>],
    ) -> Result<Vec<(Key, Observation)>, AgentError> {
        let mut observed = Vec::new();
        for attempt in attempts
            .iter()
            .filter(|candidate| runtime_name(candidate) == "docker")
        {
            let known = inspect_without_daemon(&attempt.folder);
            if let Some((observation, process)) = known.map_err(AgentError::Adoption)? {
                observed.push((attempt.key(), observation));
                self.detached_containers
                    .extend(process.map(|process| (attempt.key(), process)));
            }
        }
        Ok(observed)
    }

    fn live_container_attempts(&self) -> Vec<Arc<Attempt>> {
        let live = self.live_attempts();
        live.filter(|candidate| runtime_name(candidate) == "docker")
            .cloned()
            .collect()
    }

    /// Queries a recovered Docker daemon for the state of this agent's containers, in the background.
    pub(super) fn reconcile_containers(&self, runtime: Arc<DockerRuntime>) {
        let attempts = self.live_container_attempts();
        let events = self.components.events.clone();
        tokio::spawn(async move {
            let observations = runtime.adopt_with_retry(attempts).await;
            let _ = events.send(Event::DockerReady(runtime, observations));
        });
    }

    /// Stops waiting for the daemon and ends the attempts whose container process is gone.
    pub(super) fn on_docker_timeout(&mut self, actions: &mut Vec<Action>) {
        for attempt in self.live_container_attempts() {
            if let Ok(Some((_, None))) = inspect_without_daemon(&attempt.folder) {
                self.mark_container_lost(attempt.key(), actions);
            }
        }
    }

    fn mark_container_lost(&mut self, key: Key, actions: &mut Vec<Action>) {
        let observation = Observation::Ended {
            exit: stopped_by_daemon(),
            at: clock::now(),
        };
        self.observe(key, observation, actions);
    }

    /// Registers the Docker runtime and applies the container states that it reported.
    pub(super) fn on_docker_ready(
        &mut self,
        runtime: Arc<DockerRuntime>,
        observations: Vec<(Key, Observation)>,
        actions: &mut Vec<Action>,
    ) {
        tracing::info!("container runtime is now available");
        self.components
            .runtimes
            .push(Arc::<DockerRuntime>::clone(&runtime));
        self.update_watchdog();
        self.detached_containers.clear();
        // End attempts that have a start record but no container.
        for attempt in self.live_container_attempts() {
            if !observations.iter().any(|(key, _)| *key == attempt.key()) {
                self.mark_container_lost(attempt.key(), actions);
            }
        }
        for (key, observation) in observations {
            let Some(attempt) = self.attempts.get(&key) else {
                runtime.forget(key);
                continue;
            };
            if matches!(observation, Observation::Ended { .. }) {
                self.observe(key, observation, actions);
                continue;
            }
            // Deliver a stop that was requested while the daemon was down.
            if records::stop_cause(attempt).is_some() {
                runtime.signal(key, Signal::Terminate);
            }
            self.enforce_caps(key);
        }
        // Runtimes are announced only in `Hello`, so force a new session.
        self.hello_is_current = false;
        self.outbound = None;
    }
}
