//! Corrects the charges of active runs after the leader's clock jumps forward.
//!
//! Billing follows the leader's clock, so runs would pay for the jump. Nodes' monotonic clocks give the true duration.

use crate::state::State;
use platform_spec::{NodeName, RankKey};

/// Smallest clock jump that is corrected. A smaller difference may be just a delayed report, and costs little.
const MIN_JUMP_US: u64 = 600 * 1_000_000;

impl State {
    /// Moves an attempt's start forward if its billed time far exceeds what the node measured. Returns `true` if so.
    pub(crate) fn correct_clock_jump(
        &mut self,
        key: RankKey,
        node: &NodeName,
        held_us: u64,
    ) -> bool {
        let began_us = self.time_us.saturating_sub(held_us);
        let attempt = self.runs.get(&key.run).and_then(|run| run.last_attempt());
        let Some(attempt) = attempt else {
            return false;
        };
        // Skip multi-node runs: their ranks are assigned at different times, and each measures only its own duration.
        let [member] = attempt.members.as_slice() else {
            return false;
        };
        let placed_us = attempt.placed_us;
        if member.node != *node
            || member.released_us.is_some()
            || began_us < placed_us.saturating_add(MIN_JUMP_US)
        {
            return false;
        }
        self.refund_budgets(key, placed_us, began_us);
        let run = self.runs.get_mut(&key.run);
        if let Some(attempt) = run.and_then(|run| run.attempts.last_mut()) {
            attempt.placed_us = began_us;
            attempt.started_us = attempt.started_us.map(|at_us| {
                let started_after_us = at_us.saturating_sub(placed_us);
                began_us.saturating_add(started_after_us).min(self.time_us)
            });
            let members = attempt.members.iter_mut();
            for grant in
                members.flat_map(|rank| rank.devices.iter_mut().chain(&mut rank.host_grants))
            {
                grant.shift_start(began_us);
            }
        }
        self.index_placement(key.run);
        self.mark_end_time_changed(key.run);
        true
    }
}
