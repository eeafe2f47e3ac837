//! How a container's end is found out: when it ended, whether by itself, and that its log is whole.

use super::state::{Known, Shared};
use crate::container::log;
use crate::daemon::client::{Found, Life};
use crate::daemon::errors::RETRY;
use agent_core::{Exit, Key, Observation};
use agent_host::clock;
use agent_runtime::attempt::Attempt;
use agent_runtime::attempt::container::Record;
use agent_runtime::attempt::exit::{Witnessed, witnessed};
use agent_runtime::lost;
use std::sync::Arc;

/// In the folder of an attempt whose container was told to end.
pub(crate) const TOLD: &str = "told-to-end";
/// How often the end of a log is read again after the container has ended and reading failed.
const LOG_TRIES: u32 = 5;

/// An end that nobody can say the time of.
pub(super) fn now(exit: Exit) -> Observation {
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
fn is_stopped(remembers: bool, witnessed: Option<Witnessed>, has_restarted: bool) -> bool {
    match witnessed {
        Some(Witnessed::Stopped) => true,
        Some(Witnessed::Ended) => false,
        Some(Witnessed::LeftRunning) => remembers,
        None => remembers || has_restarted,
    }
}

impl Shared {
    pub(super) fn end(&self, key: Key, seen: Observation) {
        let mut known = self.known();
        // Forgotten meanwhile: nobody asks any more.
        if let Some(entry) = known.get_mut(&key) {
            *entry = Known::Ended { seen: seen.clone() };
            drop(known);
            self.tell(key, seen);
        }
    }

    /// Follows the log to the container's end and tells how it ended. The log is whole before that, so that whoever
    /// reads it then reads all of it.
    pub(super) async fn watch(self: Arc<Self>, attempt: Arc<Attempt>, container: Found) {
        let file = attempt.log();
        let seen = loop {
            let followed = log::copy(&self.engine, &container, &file, true).await;
            if let Err(error) = &followed {
                tracing::warn!(member = %attempt.key(), %error, "following a container's log broke off");
            } else {
                self.engine.wait(&container.id).await;
            }
            match self.engine.find_patiently(&container.id).await {
                Some(found) if found.life == Life::Running => {}
                Some(found) => break self.ended(&attempt, &found).await,
                None => {
                    let name = self.place.name(attempt.key());
                    break now(lost(format!(
                        "container {name} was removed by someone else"
                    )));
                }
            }
            tokio::time::sleep(RETRY).await;
        };
        self.end(attempt.key(), seen);
    }

    /// What is to be told of a container that has ended, once its log is whole.
    pub(super) async fn ended(&self, attempt: &Attempt, found: &Found) -> Observation {
        self.drain(attempt, found).await;
        let exit = if self.was_stopped(attempt, found).await {
            engine_ended_it()
        } else {
            found.exit(self.limits(attempt).memory_mib)
        };
        Observation::Ended {
            exit,
            at: found.ended_us.map_or_else(clock::now, clock::at),
        }
    }

    async fn was_stopped(&self, attempt: &Attempt, found: &Found) -> bool {
        if attempt.folder.join(TOLD).exists() {
            // By this agent, or one before it.
            return false;
        }
        let remembers = loop {
            match self.engine.has_stopped(&found.id).await {
                Ok(remembers) => break remembers,
                Err(error) => {
                    tracing::warn!(member = %attempt.key(), %error, "waiting for the engine");
                }
            }
            tokio::time::sleep(RETRY).await;
        };
        let record = Record::read(&attempt.folder).ok().flatten();
        let has_restarted =
            record.is_some_and(|record| self.engine.has_started_since(record.started_boottime_us));
        is_stopped(remembers, witnessed(&attempt.folder), has_restarted)
    }

    /// Reads what following may have missed.
    async fn drain(&self, attempt: &Attempt, container: &Found) {
        for _ in 0..LOG_TRIES {
            match log::complete(&self.engine, container, &attempt.log()).await {
                Ok(()) => return,
                Err(error) => {
                    tracing::warn!(member = %attempt.key(), %error, "reading a container's last lines failed");
                }
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

/// How a container is told as ended that its engine stopped, or that is not there while nobody can be asked about it.
pub fn engine_ended_it() -> Exit {
    lost(
        "the container engine was stopped, or was told to stop this container, before the run was done",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use agent_runtime::attempt::exit::Witnessed::{Ended, LeftRunning, Stopped};

    #[test]
    fn an_engine_that_told_a_container_to_end_is_known_by_its_own_word_or_the_launchers() {
        let table = [
            ("done while the engine lived", false, None, false, false),
            ("stopped by somebody at the engine", true, None, false, true),
            (
                "the engine stopped it, and was restarted",
                false,
                Some(Stopped),
                true,
                true,
            ),
            (
                "done before the engine was restarted",
                false,
                Some(Ended),
                true,
                false,
            ),
            (
                "the engine crashed, and stopped it when it was back",
                true,
                Some(LeftRunning),
                true,
                true,
            ),
            (
                "the engine crashed, and it was done meanwhile",
                false,
                Some(LeftRunning),
                true,
                false,
            ),
            ("nobody saw why", false, None, true, true),
        ];
        for (what, remembers, witnessed, has_restarted, expected) in table {
            let stopped = is_stopped(remembers, witnessed, has_restarted);
            assert_eq!(stopped, expected, "{what}");
        }
    }
}
