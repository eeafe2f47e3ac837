//! Simulation results: when and where each run ran, and why runs were preempted.

use super::fairness::Fairness;
use std::collections::BTreeMap;

/// An uninterrupted period of execution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// Start time.
    pub start_us: u64,
    /// End time.
    pub end_us: u64,
    /// Index and GPU count of each node used.
    pub nodes: Vec<(u32, u32)>,
}

/// Execution history of one run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimulatedRun {
    /// Segments in time order. All but the last ended in a preemption.
    pub segments: Vec<Segment>,
    /// Total preemption overhead.
    pub overhead_us: u64,
}

impl SimulatedRun {
    /// Returns the run's completion time.
    pub fn ended_us(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.end_us)
    }
}

/// Result of a simulation.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// Runs in trace order.
    pub runs: Vec<SimulatedRun>,
    /// Number of preemptions by kind.
    pub preemptions: BTreeMap<PreemptionKind, u64>,
    /// Integrals of use and demand, by tenant.
    pub(super) fairness: Fairness,
}

/// Cause of a preemption.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PreemptionKind {
    /// The owner reclaimed borrowed quota.
    Reclaimed,
    /// The run was preempted for time slicing or fair share.
    Displaced,
    /// The run migrated so that a larger run could fit on its node.
    Moved,
}
