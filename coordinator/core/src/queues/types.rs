//! Defines the order of a tenant's queued runs: by priority, tier, order within the tier, then submission time.

use platform_spec::RunId;

/// Sort key of a queued run within its tenant. Smaller keys go first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    priority: u32,
    level: u32,
    rank: u64,
    submitted_us: u64,
    run: RunId,
}

impl QueuePosition {
    /// Creates a position. `priority` 0 goes first, `level` is the queue tier, and `rank` orders runs within a tier.
    pub fn new(priority: u32, level: u32, rank: u64, submitted_us: u64, run: RunId) -> Self {
        Self {
            priority,
            level,
            rank,
            submitted_us,
            run,
        }
    }

    pub(super) fn priority_and_level(self) -> (u32, u32) {
        (self.priority, self.level)
    }

    pub fn run(self) -> RunId {
        self.run
    }

    /// Returns the run's queue tier. Lower tiers go first, starting with [`super::OVERDUE`].
    pub fn level(self) -> u32 {
        self.level
    }
}
