//! What lives in containers while their engine is away, as when both are upgraded at once: it goes on, and the engine says
//! what became of it as soon as it answers.

use super::event::Event;
use super::state::{Supervisor, runtime_name};
use crate::config::AgentError;
use agent_core::{Action, Key, Observation, Signal};
use agent_docker::{DockerRuntime, engine_ended_it, known_without_engine};
use agent_host::clock;
use agent_runtime::Runtime as _;
use agent_runtime::attempt::{Attempt, records};
use std::sync::Arc;

impl Supervisor {
    /// What is known of attempts in containers without their engine: that they were started. Some may have ended well since.
    pub(super) fn adopt_without_engine(
        &mut self,
        attempts: &[Arc<Attempt>],
    ) -> Result<Vec<(Key, Observation)>, AgentError> {
        let mut observed = Vec::new();
        for attempt in attempts.iter().filter(|one| runtime_name(one) == "docker") {
            let known = known_without_engine(&attempt.folder);
            if let Some((seen, process)) = known.map_err(AgentError::Adoption)? {
                observed.push((attempt.key(), seen));
                self.without_engine
                    .extend(process.map(|process| (attempt.key(), process)));
            }
        }
        Ok(observed)
    }

    fn live_in_containers(&self) -> Vec<Arc<Attempt>> {
        let live = self.live_attempts();
        live.filter(|one| runtime_name(one) == "docker")
            .cloned()
            .collect()
    }

    /// Has an engine that was away say what became of the containers that it ran.
    pub(super) fn take_over_from(&self, runtime: Arc<DockerRuntime>) {
        let own = self.live_in_containers();
        let events = self.parts.events.clone();
        tokio::spawn(async move {
            let found = runtime.adopt_patiently(own).await;
            let _ = events.send(Event::EngineReady(runtime, found));
        });
    }

    /// Nobody waits any longer to hear how those ended that are not there any more.
    pub(super) fn give_up_engine(&mut self, actions: &mut Vec<Action>) {
        for attempt in self.live_in_containers() {
            if let Ok(Some((_, None))) = known_without_engine(&attempt.folder) {
                self.ended_by_engine(attempt.key(), actions);
            }
        }
    }

    fn ended_by_engine(&mut self, key: Key, actions: &mut Vec<Action>) {
        let seen = Observation::Ended {
            exit: engine_ended_it(),
            at: clock::now(),
        };
        self.observe(key, seen, actions);
    }

    /// This node runs containers from now on, and this became of those that there were.
    pub(super) fn take_engine(
        &mut self,
        runtime: Arc<DockerRuntime>,
        found: Vec<(Key, Observation)>,
        actions: &mut Vec<Action>,
    ) {
        tracing::info!("this node runs containers from now on");
        self.parts
            .runtimes
            .push(Arc::<DockerRuntime>::clone(&runtime));
        self.tell_watchdog();
        self.without_engine.clear();
        // Its start was written down, and never came to be.
        for attempt in self.live_in_containers() {
            if !found.iter().any(|(key, _)| *key == attempt.key()) {
                self.ended_by_engine(attempt.key(), actions);
            }
        }
        for (key, seen) in found {
            let Some(attempt) = self.attempts.get(&key) else {
                runtime.forget(key);
                continue;
            };
            if matches!(seen, Observation::Ended { .. }) {
                self.observe(key, seen, actions);
                continue;
            }
            // It could not be told meanwhile.
            if records::stop_cause(attempt).is_some() {
                runtime.signal(key, Signal::Terminate);
            }
            self.begin_caps(key);
        }
        // What a node can do is said at the beginning of a session.
        self.hello_is_true = false;
        self.outbound = None;
    }
}
