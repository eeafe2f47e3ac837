//! Cordons the node (blocks new runs) while its agent is stopped, and after a node fault until a test launch works.

use super::event::Event;
use super::launch_backoff::{BACKOFF_FILE, LaunchBackoff};
use super::state::Supervisor;
use crate::session::SessionEvent;
use agent_core::Key;
use agent_host::{boot_state, clock};
use agent_runtime::attempt::LaunchFailure;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) const SHUTDOWN_REASON: &str =
    "the agent was stopped: the node accepts no new runs until the agent restarts";
/// Limits how long an unresponsive coordinator can delay agent shutdown.
const SHUTDOWN_ACK_TIMEOUT: Duration = Duration::from_secs(2);

impl Supervisor {
    /// Records a successful launch or a node-caused failure. The fault must be reported before the attempt's end, or
    /// the run would be placed on this node again immediately.
    pub(super) fn record_launch(&mut self, key: Key, failure: Option<&str>) {
        let Some(reason) = failure else {
            if self.devices.backoff.failures > 0 {
                self.devices.backoff = LaunchBackoff::default();
                self.persist_backoff();
            }
            return;
        };
        let attempt = self.attempts.get(&key);
        let in_container =
            attempt.is_some_and(|attempt| !attempt.assignment.workload.image.is_empty());
        let now = clock::now();
        self.devices
            .backoff
            .record_failure(reason, in_container, now);
        self.persist_backoff();
        self.report_faults();
    }

    /// Starts a test launch, if one is due, to check whether a cordoned node works again.
    pub(super) fn start_launch_probe(&mut self) {
        let Some(in_container) = self.devices.backoff.begin_probe(clock::now()) else {
            return;
        };
        let probe = self.runtime(in_container).map(|runtime| runtime.probe());
        let events = self.components.events.clone();
        tokio::spawn(async move {
            let outcome = match probe {
                Some(probe) => probe.await,
                None => Err(LaunchFailure::node("the Docker daemon is not responding")),
            };
            let _ = events.send(Event::LaunchProbed(outcome));
        });
    }

    pub(super) fn on_launch_probe(&mut self, outcome: Result<(), LaunchFailure>) {
        self.devices.backoff.finish_probe(outcome, clock::now());
        self.persist_backoff();
        self.report_faults();
    }

    fn persist_backoff(&self) {
        let folder = &self.components.config.data_folder;
        if let Err(error) = boot_state::write(folder, BACKOFF_FILE, &self.devices.backoff) {
            tracing::warn!(%error, "failed to persist the launch backoff");
        }
    }

    /// Cordons the node for shutdown and waits for the coordinator to acknowledge. Otherwise a run placed here would
    /// wait, and be charged, until the node is declared lost.
    pub(super) async fn announce_shutdown(&mut self, events: &mut mpsc::UnboundedReceiver<Event>) {
        // Skip this if there is no session, or if the only coordinator is stopping together with this agent.
        if self.outbound.is_none() || self.components.config.embedded_coordinator.is_some() {
            return;
        }
        self.devices.is_shutting_down = true;
        self.report_faults();
        // Send a heartbeat and wait for its response, which confirms that all earlier messages were received.
        let announced_us = clock::now().boottime_us;
        self.send_heartbeat();
        let acknowledged = async {
            while let Some(event) = events.recv().await {
                match event {
                    Event::Session(SessionEvent::LeaseRenewed(sent_us))
                        if sent_us >= announced_us =>
                    {
                        return;
                    }
                    Event::Session(SessionEvent::Closed) => return,
                    // Later events are left for the next agent to discover.
                    _ => {}
                }
            }
        };
        if timeout(SHUTDOWN_ACK_TIMEOUT, acknowledged).await.is_err() {
            tracing::warn!("timed out notifying the coordinator of agent shutdown");
        }
    }
}
