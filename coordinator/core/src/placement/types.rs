//! Defines the placements and preemptions that make up a scheduler's plan.

use platform_spec::{DeviceId, NodeName, RunId};
use serde::{Deserialize, Serialize};

/// Devices proposed for the next attempt of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    pub run: RunId,
    /// Expected number of the run's next attempt. The placement is rejected if the number is out of date.
    pub attempt: u32,
    /// Placements in rank order.
    pub members: Vec<RankPlacement>,
}

/// The node and devices of one rank.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankPlacement {
    pub node: NodeName,
    pub devices: Vec<DeviceId>,
}

/// A run to be stopped and queued again, so that another can start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    /// The run to stop.
    pub run: RunId,
    /// Attempt of `run` to stop. The preemption is rejected if that attempt is no longer current.
    pub attempt: u32,
    /// The queued run that needs the devices.
    pub claimant: RunId,
    /// For a migration, a node with room for the stopped run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_to: Option<NodeName>,
}
