//! Commands for faults and device quarantine.

use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{DeviceId, Fault, HEALTH_LEVEL, NodeName};
use serde::{Deserialize, Serialize};

/// Record all faults that an agent sees on its node and devices.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteFaults {
    pub node: NodeName,
    /// Current faults, without duplicates.
    pub faults: Vec<Fault>,
}

impl CommandHandler for NoteFaults {
    fn feature_level(&self) -> u32 {
        HEALTH_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_faults(&self.node, &self.faults)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with_list("faults", &self.faults)
    }
}

/// Take a device out of service until an operator puts it back.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Quarantine {
    pub node: NodeName,
    pub device: DeviceId,
    pub reason: String,
}

impl CommandHandler for Quarantine {
    fn feature_level(&self) -> u32 {
        HEALTH_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.quarantine(&self.node, &self.device, &self.reason)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.node, self.device)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Return a quarantined device to service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseDevice {
    pub node: NodeName,
    pub device: DeviceId,
}

impl CommandHandler for ReleaseDevice {
    fn feature_level(&self) -> u32 {
        HEALTH_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.release_device(&self.node, &self.device)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("{}/{}", self.node, self.device)
    }
}
