//! Workloads that serve: whether they are ready, asked again and again as long as they live.
//!
//! Each has a loop of its own beside the supervisor's: one that hangs is waited for here alone. What was found
//! last stands in the attempt's folder, so that a restart of the agent sends nobody's callers away.

pub(crate) mod listener;

use agent_core::Key;
use agent_runtime::attempt::Attempt;
use http_body_util::Full;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// Where the Open Inference Protocol has it answer 200 while it may be asked.
const READY_PATH: &str = "/v2/health/ready";
/// Between two asks of one that is ready.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// At first one that is not ready is asked this often: a deployment waits for it.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
/// Past this without an answer, an ask has failed.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// So many asks in a row must fail before one that was ready is not: each may meet a moment at which it is
/// busy, and to take away the only replica is worse than to keep a slow one for some seconds.
const FAILURE_THRESHOLD: u32 = 3;
/// In an attempt's folder: it was ready when it was last asked.
const READY_FILE: &str = "ready";

/// Where a workload that serves answers from now on; nowhere when empty.
#[derive(Debug)]
pub(crate) struct EndpointUpdate {
    pub(crate) key: Key,
    pub(crate) endpoint: String,
}

/// A live workload that serves.
#[derive(Debug)]
pub(crate) struct Replica {
    key: Key,
    folder: PathBuf,
    socket: PathBuf,
    /// How it is told where it answers.
    endpoint: String,
    readiness: Readiness,
}

impl Replica {
    /// The one of this attempt as it was last found, also by an agent before us; none when it does not serve. Others
    /// reach it by this node's door, if there is one.
    pub(crate) fn from_attempt(
        attempt: &Attempt,
        node: &str,
        listener: Option<SocketAddr>,
    ) -> Option<Self> {
        let (key, socket) = (attempt.key(), attempt.socket()?);
        Some(Self {
            key,
            folder: attempt.folder.clone(),
            endpoint: match listener {
                Some(address) => format!("tls:{address}/{node}/{key}"),
                None => format!("unix:{}", socket.display()),
            },
            socket,
            readiness: Readiness {
                is_ready: attempt.folder.join(READY_FILE).exists(),
                failures: 0,
            },
        })
    }

    /// Where it is to be asked; empty while it is not ready.
    pub(crate) fn endpoint(&self) -> String {
        if self.readiness.is_ready {
            self.endpoint.clone()
        } else {
            String::new()
        }
    }

    /// Asks until it is dropped, and tells of every change.
    pub(crate) async fn watch<E: From<EndpointUpdate>>(mut self, events: mpsc::UnboundedSender<E>) {
        let mut since = Instant::now();
        loop {
            let result = tokio::time::timeout(PROBE_TIMEOUT, predict(&self.socket)).await;
            let result = result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let before = self.readiness;
            self.readiness = before.after_probe(result.is_ok());
            if self.readiness.is_ready != before.is_ready {
                since = Instant::now();
                self.publish_readiness(result.err(), &events);
            }
            tokio::time::sleep(self.readiness.probe_delay(since.elapsed())).await;
        }
    }

    fn publish_readiness<E: From<EndpointUpdate>>(
        &self,
        error: Option<io::Error>,
        events: &mpsc::UnboundedSender<E>,
    ) {
        match error {
            None => tracing::info!(run = %self.key, "ready to serve"),
            Some(error) => tracing::warn!(run = %self.key, %error, "no longer ready to serve"),
        }
        let ready = self.folder.join(READY_FILE);
        let _crash_point = agent_host::crash_points::around("persist", READY_FILE);
        let persisted = if self.readiness.is_ready {
            fs::write(ready, b"")
        } else {
            fs::remove_file(ready)
        };
        if let Err(error) = persisted {
            // The next agent is wrong for as long as it takes to ask.
            tracing::warn!(run = %self.key, %error, "failed to persist replica readiness");
        }
        let update = EndpointUpdate {
            key: self.key,
            endpoint: self.endpoint(),
        };
        // The supervisor is gone only when the agent ends; nobody is left to tell.
        let _ = events.send(update.into());
    }
}

/// What its last answers say of a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Readiness {
    is_ready: bool,
    /// In a row, while it counts as ready.
    failures: u32,
}

impl Readiness {
    /// After one more ask, which it answered well or not.
    fn after_probe(self, succeeded: bool) -> Self {
        let failures = if succeeded { 0 } else { self.failures + 1 };
        let is_ready = succeeded || (self.is_ready && failures < FAILURE_THRESHOLD);
        Self {
            is_ready,
            failures: if is_ready { failures } else { 0 },
        }
    }

    /// Until the next ask, when it has been ready, or not, for so long. What loads for minutes is asked less
    /// often, and found ready late by a twentieth of them at most.
    fn probe_delay(self, time_in_state: Duration) -> Duration {
        if self.is_ready {
            PROBE_INTERVAL
        } else {
            (time_in_state / 20).clamp(MIN_PROBE_INTERVAL, PROBE_INTERVAL)
        }
    }
}

/// Whether it answers that it is ready.
async fn predict(socket: &Path) -> io::Result<()> {
    let stream = platform_transport::connect_unix_socket(socket).await?;
    let request = http::Request::get(READY_PATH)
        .header(http::header::HOST, "localhost")
        .body(Full::default())
        .map_err(io::Error::other)?;
    let response = platform_transport::request_once(stream, request).await;
    match response.map_err(io::Error::other)?.status {
        http::StatusCode::OK => Ok(()),
        status => Err(io::Error::other(format!(
            "readiness probe returned {status}"
        ))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ready_after_one_success_and_unready_after_three_failures() {
        let mut readiness = Readiness {
            is_ready: false,
            failures: 0,
        };
        let steps = [
            (false, false),
            (true, true),
            (false, true),
            (false, true),
            (true, true),
            (false, true),
            (false, true),
            (false, false),
            (false, false),
            (true, true),
            (false, true),
        ];
        for (number, (succeeded, is_ready)) in steps.into_iter().enumerate() {
            readiness = readiness.after_probe(succeeded);
            assert_eq!(readiness.is_ready, is_ready, "after {number}");
        }
    }

    #[test]
    fn probe_interval_grows_to_one_second() {
        let probe_delay = |is_ready, time_in_state_ms| {
            let readiness = Readiness {
                is_ready,
                failures: 0,
            };
            readiness
                .probe_delay(Duration::from_millis(time_in_state_ms))
                .as_millis()
        };
        assert_eq!(probe_delay(false, 0), 50);
        assert_eq!(probe_delay(false, 4_000), 200);
        assert_eq!(probe_delay(false, 600_000), 1_000);
        assert_eq!(probe_delay(true, 0), 1_000);
    }
}
