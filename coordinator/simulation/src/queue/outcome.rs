//! What a replay came to: when and where each run ran, and why runs were stopped.

use super::fairness::Fairness;
use std::collections::BTreeMap;

/// One spell of a run on its nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// From.
    pub start_us: u64,
    /// Until.
    pub end_us: u64,
    /// Positions of nodes in the cluster, and GPUs on each.
    pub nodes: Vec<(u32, u32)>,
}

/// What became of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SimulatedRun {
    /// In order; all but the last ended by a preemption.
    pub segments: Vec<Segment>,
    /// Time that its preemptions cost, in all.
    pub overhead_us: u64,
}

impl SimulatedRun {
    /// When it ended.
    pub fn ended_us(&self) -> u64 {
        self.segments.last().map_or(0, |segment| segment.end_us)
    }
}

/// What a simulation came to.
#[derive(Debug, Clone, PartialEq)]
pub struct Outcome {
    /// By run of the trace.
    pub runs: Vec<SimulatedRun>,
    /// Stops by reason.
    pub preemptions: BTreeMap<PreemptionKind, u64>,
    /// Integrals of use and demand, by tenant.
    pub(super) fairness: Fairness,
}

/// Why a run was stopped for another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum PreemptionKind {
    /// It borrowed what its owner needed.
    Reclaimed,
    /// It had had more time, or its tenant more of what is lent.
    Displaced,
    /// It went on elsewhere, so that a larger run fitted where it ran.
    Moved,
}
