//! Handles runs that survive SIGKILL because they are stuck in the kernel, e.g. after a GPU fell off the bus. They are
//! reported as lost so that they can restart elsewhere, and their GPUs are quarantined.

use super::event::Event;
use super::state::{LingeringExit, Supervisor, with_fencing};
use crate::launcher::RunningProcess;
use agent_core::{Action, HANG_TIMEOUT, Key, Observation};
use agent_host::clock;
use agent_host::processes::{self, is_in_container, is_in_process_group};
use agent_runtime::attempt::container::ContainerRecord;
use agent_runtime::attempt::exit::STARTED;
use agent_runtime::lost;
use agent_telemetry::health::HungProcess;
use std::path::Path;
use tokio::time::Instant;

impl Supervisor {
    /// Defers an exit while killed processes of the run may still hold its GPUs. Returns true if deferred. For
    /// containers, Docker does this waiting.
    pub(super) fn defer_lingering_exit(&mut self, key: Key, observation: &Observation) -> bool {
        if !matches!(observation, Observation::Ended { .. }) || !self.holds_real_device(key) {
            return false;
        }
        let Some(group) = self
            .attempts
            .get(&key)
            .and_then(|entry| group_of(&entry.folder))
        else {
            return false;
        };
        let has_processes = processes::any(|folder| is_in_process_group(folder, group));
        let is_known = self.devices.lingering.iter().any(|entry| entry.key == key);
        if has_processes && !is_known {
            self.devices.lingering.push(LingeringExit {
                key,
                observation: observation.clone(),
                group,
                since: Instant::now(),
            });
        }
        has_processes
    }

    /// Reports the exits that were held back for leftover processes, once those are gone or the wait has timed out.
    pub(super) fn resolve_lingering_exits(&mut self, actions: &mut Vec<Action>) {
        for entry in std::mem::take(&mut self.devices.lingering) {
            let is_own = |folder: &Path| is_in_process_group(folder, entry.group);
            match processes::first(is_own) {
                None => self.observe(entry.key, entry.observation, actions),
                Some(_) if entry.since.elapsed() < HANG_TIMEOUT => {
                    self.devices.lingering.push(entry)
                }
                Some(process) => {
                    if processes::are_hung(is_own) {
                        self.quarantine_devices(entry.key, process);
                    }
                    self.apply_observation(entry.key, entry.observation, actions);
                }
            }
        }
    }

    /// Checks whether a killed rank is stuck in the kernel. The check repeats often, so it runs in the background.
    pub(super) fn check_for_hang(&self, key: Key) {
        let mut processes = self.processes().into_iter();
        let first = processes.find(|(owner, _)| *owner == key);
        let (Some(attempt), Some((_, process))) = (self.attempts.get(&key).cloned(), first) else {
            return;
        };
        let events = self.components.events.clone();
        tokio::task::spawn_blocking(move || {
            let container = ContainerRecord::container_of(&attempt.folder);
            let hangs = processes::are_hung(|folder| match &container {
                Some(container) => is_in_container(folder, container),
                None => is_in_process_group(folder, process),
            });
            if hangs {
                let _ = events.send(Event::ProcessHung { key, process });
            }
        });
    }

    /// Reports a hung rank as lost and quarantines its GPUs.
    pub(super) fn abandon_hung_rank(&mut self, key: Key, process: u32, actions: &mut Vec<Action>) {
        // Ignore duplicate events, which occur because the check for stuck processes repeats until the rank ends.
        if self.core.has_ended(key) {
            return;
        }
        self.quarantine_devices(key, process);
        let mut observation = Observation::Ended {
            exit: lost("a process is stuck in the kernel and cannot be killed"),
            at: clock::now(),
        };
        if let Some(attempt) = self.attempts.get(&key) {
            observation = with_fencing(attempt, observation);
        }
        self.apply_observation(key, observation, actions);
    }

    fn quarantine_devices(&mut self, key: Key, process: u32) {
        tracing::error!(run = %key, process, "killed process is stuck in the kernel: abandoning the attempt");
        let assignment = self.core.assignment(key);
        let devices = assignment.map_or(&[][..], |assignment| &assignment.devices);
        let hung = devices.iter().map(|device| HungProcess {
            device: device.id.clone(),
            key,
            process,
        });
        self.devices.hung.extend(hung);
        // Report the fault before the exit, or another run would be placed on these GPUs immediately.
        self.report_faults();
    }
}

fn group_of(attempt: &Path) -> Option<u32> {
    let started = std::fs::read(attempt.join(STARTED)).ok()?;
    let started: RunningProcess = serde_json::from_slice(&started).ok()?;
    Some(started.process)
}
