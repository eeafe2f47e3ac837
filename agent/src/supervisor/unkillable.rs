//! Runs that SIGKILL does not end, for they hang in the kernel, as under a GPU that fell off its bus: they are given up, so
//! that they can go on elsewhere, and what they hold is given to nobody.

use super::event::Event;
use super::state::{Lingering, Supervisor, with_fencing};
use crate::launcher::Running;
use agent_core::{Action, HANGS_AFTER, Key, Observation};
use agent_host::clock;
use agent_host::processes::{self, is_inside, is_of_group};
use agent_runtime::attempt::container::Record;
use agent_runtime::attempt::exit::STARTED;
use agent_runtime::lost;
use agent_telemetry::health::Hung;
use std::path::Path;
use tokio::time::Instant;

impl Supervisor {
    /// Whether something of a run is still there after its program has ended, killed and on its way out, with the GPUs that it
    /// holds. In a container the engine waits for that.
    pub(super) fn lingers(&mut self, key: Key, observation: &Observation) -> bool {
        if !matches!(observation, Observation::Ended { .. }) || !self.holds_real_device(key) {
            return false;
        }
        let Some(group) = self
            .attempts
            .get(&key)
            .and_then(|one| group_of(&one.folder))
        else {
            return false;
        };
        let is_there = processes::any(|folder| is_of_group(folder, group));
        let is_known = self.devices.lingering.iter().any(|one| one.key == key);
        if is_there && !is_known {
            self.devices.lingering.push(Lingering {
                key,
                observation: observation.clone(),
                group,
                since: Instant::now(),
            });
        }
        is_there
    }

    /// Tells the ends of which nothing is left. What hangs is given up.
    pub(super) fn settle_lingering(&mut self, actions: &mut Vec<Action>) {
        for one in std::mem::take(&mut self.devices.lingering) {
            let is_own = |folder: &Path| is_of_group(folder, one.group);
            match processes::first(is_own) {
                None => self.observe(one.key, one.observation, actions),
                Some(_) if one.since.elapsed() < HANGS_AFTER => self.devices.lingering.push(one),
                Some(process) => {
                    if processes::hang(is_own) {
                        self.withhold(one.key, process);
                    }
                    self.told(one.key, one.observation, actions);
                }
            }
        }
    }

    /// Looks whether a member that has been killed hangs. Apart, for that is asked again and again.
    pub(super) fn examine(&self, key: Key) {
        let mut processes = self.processes().into_iter();
        let first = processes.find(|(of, _)| *of == key);
        let (Some(attempt), Some((_, process))) = (self.attempts.get(&key).cloned(), first) else {
            return;
        };
        let events = self.parts.events.clone();
        tokio::task::spawn_blocking(move || {
            let container = Record::container_of(&attempt.folder);
            let hangs = processes::hang(|folder| match &container {
                Some(container) => is_inside(folder, container),
                None => is_of_group(folder, process),
            });
            if hangs {
                let _ = events.send(Event::Hangs { key, process });
            }
        });
    }

    /// Gives up a member that will never do anything again.
    pub(super) fn give_up(&mut self, key: Key, process: u32, actions: &mut Vec<Action>) {
        // Asked about again and again until this is said.
        if self.core.has_ended(key) {
            return;
        }
        self.withhold(key, process);
        let mut seen = Observation::Ended {
            exit: lost("it hangs in the kernel, where nothing can end it"),
            at: clock::now(),
        };
        if let Some(attempt) = self.attempts.get(&key) {
            seen = with_fencing(attempt, seen);
        }
        self.told(key, seen, actions);
    }

    /// Keeps others from what a member holds that hangs.
    fn withhold(&mut self, key: Key, process: u32) {
        tracing::error!(run = %key, process, "it was killed and hangs in the kernel: it is given up");
        let assignment = self.core.assignment(key);
        let devices = assignment.map_or(&[][..], |assignment| &assignment.devices);
        let hung = devices.iter().map(|device| Hung {
            device: device.id.clone(),
            key,
            process,
        });
        self.devices.hung.extend(hung);
        // Before the end itself is told, or somebody else would be sent there at once.
        self.tell_faults();
    }
}

/// The process group of an attempt that the launcher has started.
fn group_of(attempt: &Path) -> Option<u32> {
    let started = std::fs::read(attempt.join(STARTED)).ok()?;
    let started: Running = serde_json::from_slice(&started).ok()?;
    Some(started.process)
}
