//! A scheduling pass's position in one tenant's queues.

use super::fair_share::PlannedUsage;
use crate::plan::MAX_BLOCKED_QUEUES;
use coordinator_core::queues::{QueueCursor, QueuePosition, ShapeQueues};

pub struct TenantCursor<'a> {
    /// The tenant's index in [`PlannedUsage`].
    pub tenant: usize,
    pub queues: QueueCursor<'a>,
    /// Number of queues that were blocked by capacity or quota.
    blocked: usize,
}

impl<'a> TenantCursor<'a> {
    /// Creates a cursor over a tenant's queues. If its budget is exhausted, keeps only CPU-only and production runs.
    pub fn new(tenant: usize, queues: &'a ShapeQueues, is_stopped: bool) -> Self {
        let queues = queues
            .iter()
            .filter(|(shape, _)| {
                !is_stopped || shape.demand.devices == 0 || shape.precedence.is_some()
            })
            .map(|(_, queue)| queue);
        Self {
            tenant,
            queues: QueueCursor::new(queues),
            blocked: 0,
        }
    }

    /// Returns the tenant's next run.
    pub fn peek(&mut self, planned: &PlannedUsage<'_>) -> Option<QueuePosition> {
        self.queues.peek(planned.user_starts(self.tenant))
    }

    /// Closes the current run's queue, and all others once too many were blocked.
    pub fn block_queue(&mut self) {
        self.queues.close_queue();
        self.blocked += 1;
        if self.blocked >= MAX_BLOCKED_QUEUES {
            self.queues.close();
        }
    }
}
