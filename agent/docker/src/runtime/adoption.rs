//! At agent start-up, resumes supervising the containers of known runs and removes this agent's other containers.

use super::exit;
use super::launch::record_start;
use super::state::{RankState, Shared};
use crate::daemon::client::ContainerStatus;
use crate::daemon::errors::{MAX_TRIES, RETRY_INTERVAL};
use crate::network::gang;
use agent_core::{Key, Observation};
use agent_runtime::attempt::container::ContainerRecord;
use agent_runtime::attempt::{Attempt, LaunchFailure};
use agent_runtime::lost;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for removing an orphaned container. It is short so that the agent can renew its lease in time.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(5);

impl Shared {
    pub(super) async fn adopt(
        self: &Arc<Self>,
        attempts: Vec<Arc<Attempt>>,
    ) -> Result<Vec<(Key, Observation)>, LaunchFailure> {
        let wanted: BTreeMap<String, Key> = attempts
            .iter()
            .map(|attempt| (self.owner.container_name(attempt.key()), attempt.key()))
            .collect();
        let mut orphans = BTreeSet::from_iter(self.daemon.container_names(&self.owner).await?);
        orphans.extend(self.daemon.networks(&self.owner).await?);
        orphans.retain(|name| !wanted.contains_key(name));
        for name in orphans {
            tracing::info!(container = name, "removing an orphaned container");
            // Use a timeout and retry in the background, because a container stuck in the kernel cannot be removed.
            let cleared = tokio::time::timeout(CLEANUP_TIMEOUT, self.clean_up(&name)).await;
            if !matches!(cleared, Ok(Ok(()))) {
                self.handle
                    .spawn(Arc::clone(self).clean_up_with_retry(name));
            }
        }
        let mut observations = Vec::new();
        for attempt in attempts {
            let key = attempt.key();
            // Reuse the state of a container that an earlier call took over before failing with a daemon error.
            if let Some(RankState::Running {
                observation: observed,
                ..
            }) = self.ranks().get(&key)
            {
                observations.push((key, observed.clone()));
                continue;
            }
            let name = self.owner.container_name(key);
            let record = ContainerRecord::read(&attempt.folder)?;
            let observation = match (self.daemon.find(&name).await?, record) {
                // Skip a container that never started, even if it has a record. `start` will reuse it.
                (Some(info), _) if info.lifecycle == ContainerStatus::Created => continue,
                (None, None) => continue,
                (None, Some(_)) => exit::ended_now(lost(format!(
                    "container {name} was removed while the agent was down"
                ))),
                (Some(info), record) if info.lifecycle == ContainerStatus::Running => {
                    let record = record_start(&attempt, &info, record);
                    let running = record.running();
                    self.isolate(&attempt, &info).await;
                    self.ranks().insert(
                        key,
                        RankState::Running {
                            process: info.process,
                            observation: running.clone(),
                            folder: attempt.folder.clone(),
                        },
                    );
                    self.handle.spawn(Arc::clone(self).watch(attempt, info));
                    running
                }
                (Some(info), _) => {
                    let observed = self.ended(&attempt, &info).await;
                    self.ranks().insert(
                        key,
                        RankState::Ended {
                            observation: observed.clone(),
                        },
                    );
                    observed
                }
            };
            observations.push((key, observation));
        }
        Ok(observations)
    }

    /// Removes a container and its gang network.
    async fn clean_up(&self, name: &str) -> Result<(), LaunchFailure> {
        self.daemon.remove(name).await?;
        gang::remove(&self.daemon, name).await
    }

    pub(super) async fn clean_up_with_retry(self: Arc<Self>, name: String) {
        for tried in 0..MAX_TRIES {
            match self.clean_up(&name).await {
                Ok(()) => return,
                Err(error) if tried == 0 => {
                    tracing::warn!(container = name, %error, "failed to remove the container, retrying");
                }
                Err(_) => {}
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        // Give up. The next agent start removes the container as an orphan.
    }
}
