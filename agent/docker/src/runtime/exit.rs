//! How a container's end is found out: when it ended, whether by itself, and that its log is whole.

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

/// In the folder of an attempt whose container was told to end.
pub(crate) const STOP_MARKER: &str = "told-to-end";
/// How often the end of a log is read again after the container has ended and reading failed.
const MAX_LOG_TRIES: u32 = 5;

/// An end that nobody can say the time of.
pub(super) fn ended_now(exit: Exit) -> Observation {
    Observation::Ended {
        exit,
        at: clock::now(),
    }
}

/// Whether a container was stopped by its engine, and not by the run's own end: while the engine stops, or once it is back
/// after a crash, it tells all that it runs to end. A program that saves its work then may exit with 0, half done.
///
/// `remembers` is the engine's own word. It forgets when it is restarted, which is why the launcher writes down what it
/// says. Where the launcher was not there either, nobody can say that the run was done.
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
        // Forgotten meanwhile: nobody asks any more.
        if let Some(entry) = ranks.get_mut(&key) {
            *entry = RankState::Ended {
                observation: observation.clone(),
            };
            drop(ranks);
            self.report(key, observation);
        }
    }

    /// Follows the log to the container's end and tells how it ended. The log is whole before that, so that whoever
    /// reads it then reads all of it.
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

    /// What is to be told of a container that has ended, once its log is whole.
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
            // By this agent, or one before it.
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

    /// Reads what following may have missed.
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

/// How a container is told as ended that its engine stopped, or that is not there while nobody can be asked about it.
pub fn stopped_by_daemon() -> Exit {
    lost("the Docker daemon was stopped, or stopped the container, before the run finished")
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_runtime::attempt::exit::ContainerEnd::{Ended, LeftRunning, Stopped};

    #[test]
    fn detects_daemon_stop_from_events_or_launcher_record() {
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
