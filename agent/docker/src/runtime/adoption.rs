//! What is found of this agent's containers when it starts: those of its runs are taken over, and all others removed.

use super::exit;
use super::launch::started;
use super::state::{Known, Shared};
use crate::daemon::client::Life;
use crate::daemon::errors::{RETRY, TRIES};
use crate::network::gang;
use agent_core::{Key, Observation};
use agent_runtime::attempt::container::Record;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::lost;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Runs are held on to by a lease, which the agent has to renew meanwhile.
const CLEAR_WITHIN: Duration = Duration::from_secs(5);

impl Shared {
    pub(super) async fn adopt(
        self: &Arc<Self>,
        attempts: Vec<Arc<Attempt>>,
    ) -> Result<Vec<(Key, Observation)>, LaunchFailure> {
        let wanted: BTreeMap<String, Key> = attempts
            .iter()
            .map(|attempt| (self.place.name(attempt.key()), attempt.key()))
            .collect();
        let mut orphans = BTreeSet::from_iter(self.engine.names(&self.place).await?);
        orphans.extend(self.engine.networks(&self.place).await?);
        orphans.retain(|name| !wanted.contains_key(name));
        for name in orphans {
            tracing::info!(container = name, "removing what belongs to no run");
            // One that hangs in the kernel cannot be removed, and must not keep the agent from all others.
            let cleared = tokio::time::timeout(CLEAR_WITHIN, self.clear(&name)).await;
            if !matches!(cleared, Ok(Ok(()))) {
                self.handle.spawn(Arc::clone(self).clear_patiently(name));
            }
        }
        let mut observations = Vec::new();
        for attempt in attempts {
            let key = attempt.key();
            // Asked again, for the engine broke off: its log is followed already.
            if let Some(Known::Running { seen, .. }) = self.known().get(&key) {
                observations.push((key, seen.clone()));
                continue;
            }
            let name = self.place.name(key);
            let record = Record::read(&attempt.folder)?;
            let observation = match (self.engine.find(&name).await?, record) {
                // Created at most: `start` will find it. A record may say that a start was near.
                (Some(found), _) if found.life == Life::Created => continue,
                (None, None) => continue,
                (None, Some(_)) => exit::now(lost(format!(
                    "container {name} was gone when the agent came back; someone removed it"
                ))),
                (Some(found), record) if found.life == Life::Running => {
                    let record = started(&attempt, &found, record);
                    let running = record.running();
                    self.keep_apart(&attempt, &found).await;
                    self.known().insert(
                        key,
                        Known::Running {
                            process: found.process,
                            seen: running.clone(),
                            folder: attempt.folder.clone(),
                        },
                    );
                    self.handle.spawn(Arc::clone(self).watch(attempt, found));
                    running
                }
                (Some(found), _) => {
                    let seen = self.ended(&attempt, &found).await;
                    self.known()
                        .insert(key, Known::Ended { seen: seen.clone() });
                    seen
                }
            };
            observations.push((key, observation));
        }
        Ok(observations)
    }

    /// Removes a container, and the network that was laid for it.
    async fn clear(&self, name: &str) -> Result<(), LaunchFailure> {
        self.engine.remove(name).await?;
        gang::remove(&self.engine, name).await
    }

    /// The same, from an engine that may be away.
    pub(super) async fn clear_patiently(self: Arc<Self>, name: String) {
        for tried in 0..TRIES {
            match self.clear(&name).await {
                Ok(()) => return,
                Err(error) if tried == 0 => {
                    tracing::warn!(container = name, %error, "cannot remove the container yet");
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY).await;
        }
        // The next start of this agent finds it by its labels and removes it as an orphan.
    }
}
