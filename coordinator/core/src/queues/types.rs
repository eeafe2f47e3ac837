//! Who goes first among a tenant's runs: priority, then level, then the order within a level, then
//! submission.

use platform_spec::RunId;

/// The place of a run among a tenant's: the smaller goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    priority: u32,
    level: u32,
    rank: u64,
    submitted_us: u64,
    run: RunId,
}

impl QueuePosition {
    /// A place; of `priority` 0 goes first, and `rank` orders the runs of one level.
    pub fn new(priority: u32, level: u32, rank: u64, submitted_us: u64, run: RunId) -> Self {
        Self {
            priority,
            level,
            rank,
            submitted_us,
            run,
        }
    }

    /// The run that stands here.
    pub fn run(self) -> RunId {
        self.run
    }

    /// Its level; [`super::levels::OVERDUE`] goes first.
    pub fn level(self) -> u32 {
        self.level
    }
}
