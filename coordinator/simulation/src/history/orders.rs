//! Replays a history under each queue order, so that an administrator can choose one.

use super::History;
use super::figures::{PeriodStats, compare};
use super::proposal::{PoolChange, ProposedChanges, propose};
use super::replay::{Progress, replay, replay_with_checkpoints};
use coordinator_admission::Rejection;
use coordinator_core::state::State;
use platform_spec::PoolOrder;
use serde::Serialize;

/// The totals of a replay in which all pools have the same order.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct OrderResult {
    pub order: &'static str,
    /// Whether preempted runs resume where they were stopped. Otherwise they start over.
    pub assumes_checkpoints: bool,
    #[serde(flatten)]
    pub total: PeriodStats,
}

/// Replays `history` once for each order. The history does not say which runs can checkpoint, and time slicing depends
/// on that, so `least-attained` is replayed both ways.
pub fn compare_orders(
    history: &History,
    initial_state: &State,
    capacity_milli: u64,
    progress: &mut dyn FnMut(PoolOrder, Progress),
) -> Result<Vec<OrderResult>, Rejection> {
    let scenarios = PoolOrder::ALL.into_iter().map(|(order, _)| (order, false));
    let mut results = Vec::new();
    for (order, assumes_checkpoints) in scenarios.chain([(PoolOrder::LeastAttained, true)]) {
        let state = with_order(initial_state, order)?;
        let mut progress = |step| progress(order, step);
        let replayed = if assumes_checkpoints {
            replay_with_checkpoints(history, state, &mut progress)
        } else {
            replay(history, state, false, &mut progress)
        };

        results.push(OrderResult {
            order: order.as_str(),
            assumes_checkpoints,
            total: compare(history, &replayed, None, capacity_milli)
                .total
                .replayed,
        });
    }
    Ok(results)
}

fn with_order(state: &State, order: PoolOrder) -> Result<State, Rejection> {
    let pools = state.pools().keys().map(|pool| PoolChange {
        pool: pool.clone(),
        order: Some(order),
        age_bound_ms: None,
    });
    let changes = ProposedChanges {
        pools: pools.collect(),
        ..ProposedChanges::default()
    };
    propose(state.clone(), &changes)
}
