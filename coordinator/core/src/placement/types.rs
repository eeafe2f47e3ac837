//! The items of a scheduler's plan.

use platform_spec::{DeviceId, NodeName, RunId};
use serde::{Deserialize, Serialize};

/// Devices proposed for the next attempt of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Placement {
    /// Run.
    pub run: RunId,
    /// Number that the attempt will have; refused when another attempt came between.
    pub attempt: u32,
    /// One for each member, by rank.
    pub members: Vec<RankPlacement>,
}

/// Where one member goes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RankPlacement {
    /// Node.
    pub node: NodeName,
    /// Devices.
    pub devices: Vec<DeviceId>,
}

/// A run to be stopped and queued again, so that another can start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preemption {
    /// The run that gives way.
    pub run: RunId,
    /// Its attempt; refused when another came between.
    pub attempt: u32,
    /// The run that it gives way to.
    pub claimant: RunId,
    /// Present where it only moves: a node that has room for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub moves_to: Option<NodeName>,
}
