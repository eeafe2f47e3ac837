//! Enforces device memory caps.

use super::Core;
use crate::Action;
use crate::model::{Key, Now, StopCause};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The mechanism that enforces a device memory cap. The strongest available one is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemoryCap {
    /// A dedicated MIG instance.
    Slice,
    /// A cgroup limit enforced by the driver.
    ControlGroup,
    /// The agent polls usage ten times per second and kills a workload that exceeds its cap.
    Watch,
}

/// One rank's memory usage on one device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceMemoryUsage {
    pub key: Key,
    pub device: String,
    /// Total over the rank's processes.
    pub memory_mib: u64,
}

impl Core {
    /// Returns the devices on which a live rank has a memory cap.
    pub fn capped_devices(&self) -> BTreeSet<String> {
        let live = self.ranks.values().filter(|rank| rank.may_be_alive());
        live.flat_map(|rank| &rank.assignment.devices)
            .filter(|device| device.memory_mib > 0 && !device.simulated)
            .map(|device| device.id.clone())
            .collect()
    }

    /// Kills ranks that exceed their GPU memory cap, with no grace period: they starve other ranks on the device.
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

    /// Schedules a report to the coordinator, because the way the rank's GPU memory caps are enforced has changed.
    pub fn enforcement_changed(&mut self, key: Key) {
        if self.ranks.contains_key(&key) {
            self.outbox.mark_changed(key);
        }
    }
}
