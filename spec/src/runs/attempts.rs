//! The phases of an attempt, and its record in the history.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where a member is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RankPhase {
    /// Granted, not yet heard of.
    Assigned,
    /// The node fetches and installs.
    Preparing,
    /// The workload runs.
    Running,
    /// Over, and released.
    Ended,
}

/// A time in which a run held devices.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "HistorySpell")]
pub struct AllocationPeriod {
    /// When it got the devices.
    pub placed_us: u64,
    /// When it released the last of them. Absent: it still holds them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_us: Option<u64>,
    /// Whether it was stopped for another run.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub preempted: bool,
}
