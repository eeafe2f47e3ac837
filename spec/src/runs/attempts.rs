//! The phases of an attempt, and its record in the history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Lifecycle phase of a rank: the part of an attempt that runs on one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RankPhase {
    /// Placed on a node whose agent has not reported on it yet.
    Assigned,
    /// The node is fetching code and installing dependencies.
    Preparing,
    Running,
    /// The rank has ended and its resources are released.
    Ended,
}

/// A period during which a run held devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HistorySpell")]
pub struct AllocationPeriod {
    /// Time at which the devices were allocated.
    pub placed_us: u64,
    /// Time at which the last device was released. Absent while the run holds any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Whether the run was preempted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempted: bool,
}
