//! The result of scheduling: proposed placements, preemptions and reservations.

use crate::backfill::Reservation;
use coordinator_core::placement::{Placement, Preemption};
use platform_spec::RunId;

/// Placements proposed in one plan at most: one log entry stays small, and the next plan sees what
/// became of them.
pub const MAX_PLACEMENTS: usize = 256;

/// Lines of one tenant that may find no room in one pool before the pass gives up on that tenant. Each
/// costs a look at the pool; people ask for a few dozen different shapes.
pub const MAX_BLOCKED_QUEUES: usize = 256;

/// Proposed changes, not yet fact.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Devices for waiting runs.
    pub placements: Vec<Placement>,
    /// Runs to be stopped and queued again, so that others can start.
    pub preemptions: Vec<Preemption>,
    /// Devices kept for runs that wait: nobody behind them in the order was placed there who would
    /// not be gone in time.
    pub reservations: Vec<Reservation>,
    /// When to plan again even if nothing changes until then: a run that is left alone for its first
    /// while may be stopped from then on, and one that is held may be tried again.
    pub replan_at_us: Option<u64>,
}

impl Plan {
    /// Whether it proposes nothing.
    pub fn is_empty(&self) -> bool {
        self.placements.is_empty() && self.preemptions.is_empty()
    }

    /// Whether it gives a run devices, in whatever pool.
    pub(crate) fn places(&self, run: RunId) -> bool {
        self.placements.iter().any(|placed| placed.run == run)
    }

    pub(crate) fn replan_at(&mut self, at_us: u64) {
        keep_earliest(&mut self.replan_at_us, at_us);
    }
}

pub(crate) fn keep_earliest(earliest_us: &mut Option<u64>, at_us: u64) {
    *earliest_us = Some(earliest_us.map_or(at_us, |other_us| other_us.min(at_us)));
}
