//! Time sharing: runs are ranked in levels by GPU time used, and a queued run may preempt one at a higher level.

use coordinator_core::runs::{Attempt, Run};
use coordinator_core::state::State;
use platform_spec::PoolOrder;
use std::cmp::Ordering;

/// GPU time after which a run reaches the second of seven time-sharing levels. Each later threshold is 4 times higher.
const SECOND_LEVEL_GPU_US: u128 = 3_200 * 1_000_000;

/// The feature level that enables time sharing across tenants, migration, and time slices for overdue runs.
const ACROSS_TENANTS: u32 = 14;

/// The cluster feature level from which a run needs a checkpoint before it is stopped to share GPU time or to move.
const NEEDS_CHECKPOINT: u32 = 15;

/// Whether the scheduler may stop and restart a run to give others a turn on its GPUs, or to move it.
pub fn may_restart(state: &State, run: &Run) -> bool {
    let mut checkpoints = run
        .attempts
        .iter()
        .filter_map(|attempt| attempt.checkpointed_us);
    state.rules() < NEEDS_CHECKPOINT
        || run.spec.launch.allow_restart
        || checkpoints.next().is_some()
}

/// Compares the time-sharing levels of a queued and an active run. Returns `None` if the pool has no time sharing.
pub fn compare(state: &State, waiting: &Run, live: &Run, now_us: u64) -> Option<Ordering> {
    let pool = state.pools().get(waiting.spec.pool.as_ref()?)?;
    // Runs that have waited too long sort first. Waiting is measured by the state's clock (the last log entry).
    let bound_us = pool.age_bound_ms.saturating_mul(1000);
    let sort_key = |run: &Run, at_us: u64| {
        (!is_overdue(state, run, bound_us, at_us)).then(|| level(run, at_us))
    };
    (pool.order == PoolOrder::LeastAttained)
        .then(|| sort_key(waiting, state.time_us()).cmp(&sort_key(live, now_us)))
}

/// Like [`compare`], for runs of different tenants.
pub fn compare_across(state: &State, waiting: &Run, live: &Run, now_us: u64) -> Option<Ordering> {
    compare(state, waiting, live, now_us).filter(|_| state.rules() >= ACROSS_TENANTS)
}

/// Whether the run has waited long enough to go first. Each `bound_us` of waiting earns it a time slice of `bound_us /
/// 24`. After waiting 12 times `bound_us`, it stays overdue.
fn is_overdue(state: &State, run: &Run, bound_us: u64, now_us: u64) -> bool {
    let bounds = |at_us: u64| {
        waited_us(run, at_us)
            .checked_div(bound_us)
            .unwrap_or(u64::MAX)
    };
    if state.rules() < ACROSS_TENANTS {
        return bounds(now_us) >= 1;
    }
    let last_end_us = run
        .attempts
        .iter()
        .filter_map(|attempt| attempt.ended_us)
        .max();
    let live = run
        .attempts
        .iter()
        .find(|attempt| attempt.ended_us.is_none());
    let has_earned = bounds(now_us) > bounds(last_end_us.unwrap_or(run.submitted_us));
    let is_within_slice = live.is_none_or(|attempt| now_us < attempt.placed_us + bound_us / 24);
    bounds(now_us) >= 12 || has_earned && is_within_slice
}

fn waited_us(run: &Run, now_us: u64) -> u64 {
    let held = run.attempts.iter().map(|attempt| {
        let ended_us = attempt.ended_us.unwrap_or(now_us);
        ended_us.saturating_sub(attempt.placed_us)
    });
    now_us
        .saturating_sub(run.submitted_us)
        .saturating_sub(held.sum())
}

fn level(run: &Run, now_us: u64) -> usize {
    let attained = run
        .attempts
        .iter()
        .map(|attempt| gpu_milli_us(attempt, now_us))
        .sum::<u128>()
        / 1000;
    (0..6)
        .take_while(|passed| SECOND_LEVEL_GPU_US * 4_u128.pow(*passed) <= attained)
        .count()
}

fn gpu_milli_us(attempt: &Attempt, now_us: u64) -> u128 {
    let ranks = attempt.members.iter().map(|rank| {
        let held_us = rank
            .released_us
            .unwrap_or(now_us)
            .saturating_sub(attempt.placed_us);
        let milli = rank
            .devices
            .iter()
            .map(|grant| u128::from(grant.share_milli));
        u128::from(held_us) * milli.sum::<u128>()
    });
    ranks.sum()
}
