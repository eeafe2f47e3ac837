//! The result of scheduling: proposed placements, preemptions and reservations.

use crate::backfill::Reservation;
use coordinator_core::placement::{Placement, Preemption};
use platform_spec::RunId;

/// Maximum placements per plan. Keeps log entries small and lets the next plan see the results.
pub const MAX_PLACEMENTS: usize = 256;

/// A pass skips a tenant once this many of its queues (one per distinct resource request) are blocked. Each blocked
/// queue costs one search of the pool, and users typically make only a few dozen distinct requests.
pub const MAX_BLOCKED_QUEUES: usize = 256;

/// Proposed scheduling changes that have not been applied yet.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct Plan {
    /// Device assignments for waiting runs.
    pub placements: Vec<Placement>,
    /// Runs to stop and requeue so that others can start.
    pub preemptions: Vec<Preemption>,
    /// Devices reserved for waiting runs. Later runs are placed on them only as backfill.
    pub reservations: Vec<Reservation>,
    /// When to plan again even if the state is unchanged, such as when a minimum run time or a retry backoff ends.
    pub replan_at_us: Option<u64>,
}

impl Plan {
    /// Returns whether the plan has no placements or preemptions.
    pub fn is_empty(&self) -> bool {
        self.placements.is_empty() && self.preemptions.is_empty()
    }

    /// Returns whether the plan places `run` in any pool.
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
