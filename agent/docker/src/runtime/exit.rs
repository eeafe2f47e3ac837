//! Determines when and why a container exited, and completes its log.

use super::state::{RankState, Shared};
use crate::container::log;
use crate::daemon::client::{ContainerInfo, ContainerStatus};
use crate::daemon::errors::RETRY_INTERVAL;
use agent_core::{Exit, Key, Observation};
use agent_host::clock;
use agent_runtime::attempt::Attempt;
use agent_runtime::attempt::container::ContainerRecord;
use agent_runtime::attempt::exit::{ContainerEnd, read_container_end};
use agent_runtime::lost;
use std::sync::Arc;

/// Marker file in the attempt's folder, written when the agent stops the container.
pub(crate) const STOP_MARKER: &str = "told-to-end";
const MAX_LOG_TRIES: u32 = 5;

/// Builds an observation for an exit whose actual time is unknown.
pub(super) fn ended_now(exit: Exit) -> Observation {
    Observation::Ended {
        exit,
        at: clock::now(),
    }
}

/// Returns whether the daemon stopped the container, as it does on shutdown and after a crash. A workload that
/// checkpoints on SIGTERM may then exit with 0 although it is unfinished.
///
/// A restarted daemon has lost its events, so the launcher's record decides. Without one, a restart counts as a stop.
fn is_stopped(has_stop_event: bool, recorded: Option<ContainerEnd>, has_restarted: bool) -> bool {
    match recorded {
        Some(ContainerEnd::Stopped) => true,
        Some(ContainerEnd::Ended) => false,
        Some(ContainerEnd::LeftRunning) => has_stop_event,
        None => has_stop_event || has_restarted,
    }
}

impl Shared {
    pub(super) fn end(&self, key: Key, observation: Observation) {
        let mut ranks = self.ranks();
        // Report the exit only if the rank has not been removed in the meantime.
        if let Some(entry) = ranks.get_mut(&key) {
            *entry = RankState::Ended {
                observation: observation.clone(),
            };
            drop(ranks);
            self.report(key, observation);
        }
    }

    /// Follows the log until the container exits. Reports the exit only once the log is complete.
    pub(super) async fn watch(self: Arc<Self>, attempt: Arc<Attempt>, container: ContainerInfo) {
        let file = attempt.log();
        let observation = loop {
            let followed = log::copy(&self.daemon, &container, &file, true).await;
            if let Err(error) = &followed {
                tracing::warn!(member = %attempt.key(), %error, "failed to follow the container log");
            } else {
                self.daemon.wait(&container.id).await;
            }
            match self.daemon.find_with_retry(&container.id).await {
                Some(info) if info.lifecycle == ContainerStatus::Running => {}
                Some(info) => break self.ended(&attempt, &info).await,
                None => {
                    let name = self.owner.container_name(attempt.key());
                    break ended_now(lost(format!("container {name} was removed externally")));
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        self.end(attempt.key(), observation);
    }

    /// Completes an exited container's log and returns the observation to report.
    pub(super) async fn ended(&self, attempt: &Attempt, info: &ContainerInfo) -> Observation {
        self.drain(attempt, info).await;
        let exit = if self.was_stopped(attempt, info).await {
            stopped_by_daemon()
        } else {
            info.exit(self.limits(attempt).memory_mib)
        };
        Observation::Ended {
            exit,
            at: info.ended_us.map_or_else(clock::now, clock::at),
        }
    }

    async fn was_stopped(&self, attempt: &Attempt, info: &ContainerInfo) -> bool {
        if attempt.folder.join(STOP_MARKER).exists() {
            // This agent or a previous one stopped the container.
            return false;
        }
        let has_stop_event = loop {
            match self.daemon.has_stopped(&info.id).await {
                Ok(has_stop_event) => break has_stop_event,
                Err(error) => {
                    tracing::warn!(member = %attempt.key(), %error, "waiting for the Docker daemon");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        let record = ContainerRecord::read(&attempt.folder).ok().flatten();
        let has_restarted =
            record.is_some_and(|record| self.daemon.has_started_since(record.started_boottime_us));
        is_stopped(
            has_stop_event,
            read_container_end(&attempt.folder),
            has_restarted,
        )
    }

    /// Copies to the attempt's log any output of an exited container that was missed while it ran.
    async fn drain(&self, attempt: &Attempt, container: &ContainerInfo) {
        for _ in 0..MAX_LOG_TRIES {
            match log::copy_remaining(&self.daemon, container, &attempt.log()).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(member = %attempt.key(), %error, "failed to read the end of the container log");
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

/// Returns the exit of a container that the daemon stopped, or that disappeared while the daemon was down.
pub fn stopped_by_daemon() -> Exit {
    lost("the Docker daemon was stopped, or stopped the container, before the run finished")
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_runtime::attempt::exit::ContainerEnd::{Ended, LeftRunning, Stopped};

    #[test]
    fn distinguishes_container_stopped_by_docker_from_one_that_finished() {
        let table = [
            (
                "finished while the daemon was up",
                false,
                None,
                false,
                false,
            ),
            ("stopped with docker stop", true, None, false, true),
            (
                "the daemon stopped it and restarted",
                false,
                Some(Stopped),
                true,
                true,
            ),
            (
                "finished before the daemon restarted",
                false,
                Some(Ended),
                true,
                false,
            ),
            (
                "the daemon crashed and stopped it on restart",
                true,
                Some(LeftRunning),
                true,
                true,
            ),
            (
                "finished while the daemon was down",
                false,
                Some(LeftRunning),
                true,
                false,
            ),
            ("no evidence after a restart", false, None, true, true),
        ];
        for (case, has_stop_event, recorded, has_restarted, expected) in table {
            let stopped = is_stopped(has_stop_event, recorded, has_restarted);
            assert_eq!(stopped, expected, "{case}");
        }
    }
}
