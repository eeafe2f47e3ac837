//! Who holds more of a device's memory than its cap allows.

use super::Core;
use crate::Action;
use crate::model::{Key, Now, StopCause};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// What keeps a workload to its part of a device's memory, the best that the device has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryCap {
    /// It has a MIG instance of its own: there is no more.
    Slice,
    /// The driver refuses its control group more.
    ControlGroup,
    /// The agent looks ten times a second, and ends it.
    Watch,
}

/// Memory of one device that the processes of one member hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceMemoryUsage {
    /// Member.
    pub key: Key,
    /// Id of the device.
    pub device: String,
    /// In sum over its processes.
    pub memory_mib: u64,
}

impl Core {
    /// Devices of whose memory somebody who lives may hold a part only.
    pub fn capped_devices(&self) -> BTreeSet<String> {
        let live = self.ranks.values().filter(|rank| rank.may_be_alive());
        live.flat_map(|rank| &rank.assignment.devices)
            .filter(|device| device.memory_mib > 0 && !device.simulated)
            .map(|device| device.id.clone())
            .collect()
    }

    /// Ends whoever holds more than it may. It has no grace: its neighbours pay for each moment.
    pub fn enforce_memory_caps(&mut self, usages: &[DeviceMemoryUsage], now: Now) -> Vec<Action> {
        let mut actions = Vec::new();
        for usage in usages {
            let Some(rank) = self.ranks.get_mut(&usage.key) else {
                continue;
            };
            let devices = rank.assignment.devices.iter();
            let cap = devices
                .filter(|device| device.memory_mib > 0 && device.id == usage.device)
                .map(|device| (device.index, device.memory_mib))
                .next();
            let Some((device, allowed_mib)) = cap.filter(|(_, cap)| usage.memory_mib > *cap) else {
                continue;
            };
            let cause = StopCause::DeviceMemory {
                device,
                used_mib: usage.memory_mib,
                allowed_mib,
            };
            if rank.stop(cause, 0, now, &mut actions) {
                self.outbox.mark_changed(usage.key);
            }
            self.after_change(usage.key, &mut actions);
        }
        actions
    }

    /// How its caps are enforced has changed: that is told with its next report.
    pub fn enforcement_changed(&mut self, key: Key) {
        if self.ranks.contains_key(&key) {
            self.outbox.mark_changed(key);
        }
    }
}
