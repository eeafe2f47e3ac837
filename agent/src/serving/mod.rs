//! Readiness probes for serving workloads.
//!
//! Each replica is probed by its own task, so a hung replica never blocks the supervisor. Readiness is persisted in the
//! attempt's folder, so an agent restart does not take replicas out of service.

pub(crate) mod bridge;
mod health;
pub(crate) mod listener;
mod liveness;
mod load;
pub(crate) mod tcp;

use crate::critical_task::exit_on_panic;
use agent_core::Key;
use agent_runtime::attempt::{Attempt, socket};
use bridge::Bridge;
use http_body_util::Full;
use liveness::Failure;
use platform_proto::agent::ProbeFailure;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

/// Readiness endpoint of the Open Inference Protocol.
const READY_PATH: &str = "/v2/health/ready";
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// Initial probe interval for an unready replica. It is short because a deployment is waiting.
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(50);
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Consecutive failed probes that make a replica unready. One probe may hit a busy moment, and removing the only
/// replica is worse than keeping a slow one for a few seconds.
const FAILURE_THRESHOLD: u32 = 3;
/// Probe interval of a healthy service. Longer than a model's, because most servers log each probe.
const SERVICE_PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// How often the reason that a service is not ready is updated. A quick start reports none.
const DIAGNOSIS_INTERVAL: Duration = Duration::from_secs(3);
/// File in the attempt's folder that exists while the replica is ready.
const READY_FILE: &str = "ready";

/// A change of a replica's endpoint. An empty endpoint means that the replica is not ready.
#[derive(Debug)]
pub(crate) struct EndpointUpdate {
    pub(crate) key: Key,
    pub(crate) endpoint: String,
    /// Why the replica is not ready. May be empty.
    pub(crate) reason: String,
}

/// The task that probes a replica until this is dropped.
#[derive(Debug)]
pub(crate) struct Probe {
    /// Set while the replica is not ready.
    failure: watch::Receiver<Option<Failure>>,
    _task: AbortOnDropHandle<()>,
}

impl Probe {
    pub(crate) fn start<E: From<EndpointUpdate> + Send + 'static>(
        replica: Replica,
        events: mpsc::UnboundedSender<E>,
    ) -> Self {
        let (sender, failure) = watch::channel(None);
        let task = tokio::spawn(exit_on_panic(
            "readiness probe",
            replica.watch(events, sender),
        ));
        Self {
            failure,
            _task: AbortOnDropHandle::new(task),
        }
    }

    pub(crate) fn failure(&self) -> Option<ProbeFailure> {
        self.failure.borrow().as_ref().map(Failure::report)
    }

    /// Returns whether the replica is neither ready nor busy.
    pub(crate) fn is_dead(&self) -> bool {
        self.failure().is_some_and(|failure| !failure.has_work)
    }

    pub(crate) async fn wait_until_dead(&self) {
        while !self.is_dead() {
            tokio::time::sleep(PROBE_INTERVAL).await;
        }
    }
}

#[derive(Debug)]
pub(crate) struct Replica {
    key: Key,
    folder: PathBuf,
    socket: PathBuf,
    /// Endpoint reported to the coordinator while the replica is ready.
    endpoint: String,
    readiness: Readiness,
    /// Set for services and workspaces.
    bridge: Option<Arc<Bridge>>,
    unready_reason: String,
    is_engine: bool,
    /// Set if the latest probe failed.
    failure: Option<Failure>,
}

impl Replica {
    /// Returns the attempt's replica with its persisted readiness, or `None` if the attempt is not a serving workload.
    /// Gateways connect through `listener` if the node has one.
    pub(crate) fn from_attempt(
        attempt: &Attempt,
        node: &str,
        listener: Option<SocketAddr>,
        bridge: Option<Arc<Bridge>>,
    ) -> Option<Self> {
        let key = attempt.key();
        let socket = match bridge {
            Some(_) => socket::bridge_path(&attempt.folder),
            None => attempt.socket()?,
        };
        Some(Self {
            key,
            folder: attempt.folder.clone(),
            endpoint: match listener {
                Some(address) => format!("tls:{address}/{node}/{key}"),
                None => format!("unix:{}", socket.display()),
            },
            socket,
            bridge,
            unready_reason: String::new(),
            is_engine: liveness::is_engine(attempt),
            failure: None,
            readiness: Readiness {
                is_ready: attempt.folder.join(READY_FILE).exists(),
                failures: 0,
            },
        })
    }

    /// Returns the endpoint, or an empty string while the replica is not ready.
    pub(crate) fn endpoint(&self) -> String {
        if self.readiness.is_ready {
            self.endpoint.clone()
        } else {
            String::new()
        }
    }

    /// Probes until dropped, and sends an event whenever readiness changes.
    async fn watch<E: From<EndpointUpdate>>(
        mut self,
        events: mpsc::UnboundedSender<E>,
        failures: watch::Sender<Option<Failure>>,
    ) {
        let mut since = Instant::now();
        let mut diagnosed = since;
        loop {
            let started = Instant::now();
            let error = self.probe().await.err();
            let before = self.readiness;
            self.readiness = before.after_probe(error.is_none());
            self.track_failure(started, error.as_ref()).await;
            failures.send_replace(self.failure.clone().filter(|_| !self.readiness.is_ready));

            if self.readiness.is_ready != before.is_ready {
                since = Instant::now();
                self.unready_reason.clear();
                if let Some(error) = &error {
                    self.diagnose(error).await;
                }
                self.publish_readiness(error, &events);
            } else if let Some(error) = error
                && !self.readiness.is_ready
                // A model that is still loading needs no explanation.
                && (self.bridge.is_some() || !self.unready_reason.is_empty())
                && diagnosed.elapsed() >= DIAGNOSIS_INTERVAL
            {
                diagnosed = Instant::now();
                if self.diagnose(&error).await {
                    self.send_update(&events);
                }
            }

            let is_healthy = self.readiness.is_ready && self.readiness.failures == 0;
            let delay = match self.bridge {
                Some(_) if is_healthy => SERVICE_PROBE_INTERVAL,
                _ => self.readiness.probe_delay(since.elapsed()),
            };
            tokio::time::sleep(delay).await;
        }
    }

    async fn probe(&self) -> io::Result<()> {
        match &self.bridge {
            Some(bridge) => health::probe(bridge, self.readiness.is_ready).await,
            None => tokio::time::timeout(PROBE_TIMEOUT, predict(&self.socket))
                .await
                .map_err(|_| liveness::timeout_error(READY_PATH, PROBE_TIMEOUT))?,
        }
    }

    async fn track_failure(&mut self, started: Instant, error: Option<&io::Error>) {
        let Some(error) = error else {
            self.failure = None;
            return;
        };

        let load = self.bridge.as_ref().map(|bridge| Arc::clone(&bridge.load));
        let failure = self
            .failure
            .get_or_insert_with(|| Failure::new(started, load, self.is_engine));
        failure.record(error);
        if let Some(bridge) = &self.bridge {
            failure.sample_cpu(&bridge.roots).await;
        }
    }

    /// Records why the replica is not ready. Returns whether the reason has changed.
    async fn diagnose(&mut self, error: &io::Error) -> bool {
        let has_work = self.failure.as_ref().is_some_and(Failure::has_work);
        let reason = match (&self.bridge, error.kind()) {
            (Some(bridge), io::ErrorKind::NotFound) => bridge.describe_missing_listener().await,
            (Some(_), _) if has_work => {
                format!("{error} (it may be busy, so it gets its request timeout)")
            }
            _ => error.to_string(),
        };
        if reason == self.unready_reason {
            return false;
        }

        if let Some(bridge) = &self.bridge {
            bridge.attempt.log_notice(&format!("not ready: {reason}"));
        }
        self.unready_reason = reason;
        true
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
            // Only warn: if a restarted agent reads an outdated readiness, its own probes will correct it.
            tracing::warn!(run = %self.key, %error, "failed to persist replica readiness");
        }
        self.send_update(events);
    }

    fn send_update<E: From<EndpointUpdate>>(&self, events: &mpsc::UnboundedSender<E>) {
        let update = EndpointUpdate {
            key: self.key,
            endpoint: self.endpoint(),
            reason: self.unready_reason.clone(),
        };
        // Ignore send errors, which occur only while the agent shuts down.
        let _ = events.send(update.into());
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Readiness {
    is_ready: bool,
    /// Consecutive failed probes while the replica is ready.
    failures: u32,
}

impl Readiness {
    fn after_probe(self, succeeded: bool) -> Self {
        let failures = if succeeded { 0 } else { self.failures + 1 };
        let is_ready = succeeded || (self.is_ready && failures < FAILURE_THRESHOLD);
        Self {
            is_ready,
            failures: if is_ready { failures } else { 0 },
        }
    }

    /// Returns the delay before the next probe, given the time spent in the current state. A replica that loads slowly
    /// is probed less often, which delays detection by at most 5 % of its load time.
    fn probe_delay(self, time_in_state: Duration) -> Duration {
        if self.is_ready {
            PROBE_INTERVAL
        } else {
            (time_in_state / 20).clamp(MIN_PROBE_INTERVAL, PROBE_INTERVAL)
        }
    }
}

async fn predict(socket: &Path) -> io::Result<()> {
    let stream = platform_transport::connect_unix_socket(socket)
        .await
        .map_err(|error| {
            io::Error::new(error.kind(), format!("GET {READY_PATH} failed: {error}"))
        })?;
    if let Some(pid) = stream.peer_cred().ok().and_then(|server| server.pid()) {
        liveness::check_not_stopped(READY_PATH, Path::new(&format!("/proc/{pid}")))?;
    }

    let request = http::Request::get(READY_PATH)
        .header(http::header::HOST, "localhost")
        .body(Full::default())
        .map_err(io::Error::other)?;
    let response = platform_transport::request_once(stream, request).await;
    match response.map_err(io::Error::other)?.status {
        http::StatusCode::OK => Ok(()),
        status => Err(liveness::status_error(READY_PATH, status)),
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
    fn interval_between_readiness_checks_grows_to_one_second() {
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
