//! Simulation results: when and where each run ran, and why runs were preempted.

use super::fairness::Fairness;
use std::collections::BTreeMap;

/// An uninterrupted period of execution.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    pub start_us: u64,
    pub end_us: u64,
    /// Index and GPU count of each node used.
    pub nodes: Vec<(u32, u32)>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimulatedRun {
    /// Segments in time order. All but the last ended in a preemption.
    pub segments: Vec<Segment>,
    /// Run time that preemptions added, including work that was repeated.
    pub overhead_us: u64,
}

impl SimulatedRun {
    pub fn ended_us(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.end_us)
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    pub runs: Vec<SimulatedRun>,
    pub preemptions: BTreeMap<PreemptionKind, u64>,
    /// The GPU time that each tenant used, and the GPU time that its quota entitled it to.
    pub(super) fairness: Fairness,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PreemptionKind {
    Reclaimed,
    /// The run was preempted for time slicing or fair share.
    Displaced,
    /// The run migrated so that a larger run could fit on its node.
    Moved,
}
