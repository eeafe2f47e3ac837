//! Cordons the node: after a launch failed through its fault, until a probe succeeds, and while its agent is stopped.

use super::event::Event;
use super::launch_backoff::{BackOff, FILE};
use super::state::Supervisor;
use crate::session::SessionEvent;
use agent_core::Key;
use agent_host::{boot_state, clock};
use agent_runtime::attempt::LaunchFailure;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;

pub(super) const LEAVES: &str =
    "its agent was stopped, and it takes nothing new until that is back";
/// A coordinator that does not answer must not keep an agent from ending.
const LEAVE_WITHIN: Duration = Duration::from_secs(2);

impl Supervisor {
    /// A launch went well, or failed by the node's own fault. That is told before the end itself is, or the run would
    /// be sent here again at once.
    pub(super) fn launched(&mut self, key: Key, failure: Option<&str>) {
        let Some(why) = failure else {
            if self.devices.back_off.failures > 0 {
                self.devices.back_off = BackOff::default();
                self.keep_back_off();
            }
            return;
        };
        let attempt = self.attempts.get(&key);
        let in_container =
            attempt.is_some_and(|attempt| !attempt.assignment.workload.image.is_empty());
        let now = clock::now();
        self.devices.back_off.failed(why, in_container, now);
        self.keep_back_off();
        self.tell_faults();
    }

    /// Finds out whether a node works again that has been left alone.
    pub(super) fn try_launch(&mut self) {
        let Some(in_container) = self.devices.back_off.begin_trial(clock::now()) else {
            return;
        };
        let trial = self.runtime(in_container).map(|runtime| runtime.try_out());
        let events = self.parts.events.clone();
        tokio::spawn(async move {
            let outcome = match trial {
                Some(trial) => trial.await,
                None => Err(LaunchFailure::node("no container engine answers")),
            };
            let _ = events.send(Event::Tried(outcome));
        });
    }

    pub(super) fn tried(&mut self, outcome: Result<(), LaunchFailure>) {
        self.devices.back_off.tried(outcome, clock::now());
        self.keep_back_off();
        self.tell_faults();
    }

    fn keep_back_off(&self) {
        let folder = &self.parts.config.data_folder;
        if let Err(error) = boot_state::write(folder, FILE, &self.devices.back_off) {
            tracing::warn!(%error, "an agent after this one will not know that launches failed");
        }
    }

    /// Has the coordinator place nothing here until there is an agent again: it would wait, and be charged, until the
    /// node is lost. Returns when the coordinator has heard it.
    pub(super) async fn leave(&mut self, events: &mut mpsc::UnboundedReceiver<Event>) {
        // The only coordinator stops together with this agent.
        if self.outbound.is_none() || self.parts.config.coordinator_within.is_some() {
            return;
        }
        self.devices.is_leaving = true;
        self.tell_faults();
        // Its answer says that all before it was heard.
        let told_us = clock::now().boottime_us;
        self.beat();
        let heard = async {
            while let Some(event) = events.recv().await {
                match event {
                    Event::Session(SessionEvent::LeaseRenewed(sent_us)) if sent_us >= told_us => {
                        return;
                    }
                    Event::Session(SessionEvent::Closed) => return,
                    // The next agent finds out what happens from now on.
                    _ => {}
                }
            }
        };
        if timeout(LEAVE_WITHIN, heard).await.is_err() {
            tracing::warn!("the coordinator does not hear that this agent ends");
        }
    }
}
