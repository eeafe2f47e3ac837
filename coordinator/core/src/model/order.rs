//! Who goes first among a tenant's runs: priority, then level, then the order within a level, then
//! submission.

use super::RunId;
use serde::{Deserialize, Serialize};

/// How a pool orders a tenant's waiting runs of one priority.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoolOrder {
    /// As they were submitted.
    #[default]
    Fifo,
    /// The shortest first, as predicted from what its user's runs took before; those of which nothing
    /// is known last.
    ShortestPredicted,
    /// By level of the GPU time that they have had so far, the least first; within a level as they were
    /// submitted.
    LeastAttained,
}

impl PoolOrder {
    /// Every order, as written in the API.
    pub const ALL: [(Self, &'static str); 3] = [
        (Self::Fifo, "fifo"),
        (Self::ShortestPredicted, "shortest-predicted"),
        (Self::LeastAttained, "least-attained"),
    ];

    /// As written in the API.
    pub fn as_str(self) -> &'static str {
        Self::ALL
            .into_iter()
            .find(|(order, _)| *order == self)
            .map_or("fifo", |(_, text)| text)
    }

    /// Reads [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|(_, written)| *written == text)
            .map(|(order, _)| order)
    }
}

/// The place of a run among a tenant's: the smaller goes first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePlace {
    priority: u32,
    level: u32,
    rank: u64,
    submitted_us: u64,
    run: RunId,
}

impl QueuePlace {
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

    /// Its level; [`super::OVERDUE`] goes first.
    pub fn level(self) -> u32 {
        self.level
    }
}
