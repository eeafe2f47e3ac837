//! Explains a run's position among its tenant's runs in a non-FIFO pool.

use coordinator_core::queues::{LAST_LEVEL, OVERDUE, level_of};
use coordinator_core::runs::Run;
use coordinator_core::state::State;
use platform_spec::{PoolOrder, decision_duration_ms};

const US_PER_GPU_HOUR_MILLI: u128 = 1000 * 3_600 * 1_000_000;

/// Describes the pool's queue order and its effect on `run`. Returns `None` for FIFO pools.
pub fn describe(state: &State, run: &Run) -> Option<String> {
    let pool = state.pools().get(run.spec.pool.as_ref()?)?;
    let place = state.queues().position(run.id)?;
    if pool.order == PoolOrder::Fifo {
        return None;
    }
    let name = &pool.name;
    if place.level() == OVERDUE {
        return Some(format!(
            "the run has waited {} (the age bound of pool {name}), so it goes ahead of its tenant's other \
             runs of equal priority",
            decision_duration_ms(pool.age_bound_ms)
        ));
    }
    let position = match (pool.order, run.predicted_ms) {
        (PoolOrder::LeastAttained, _) => {
            let attained = run.attained_gpu_milli_us();
            format!(
                "pool {name} schedules by least GPU time used: this run has used {} GPU-hours, level {} of \
                 {LAST_LEVEL}",
                hundredths(attained.saturating_mul(100) / US_PER_GPU_HOUR_MILLI),
                level_of(attained)
            )
        }
        (_, Some(predicted_ms)) => format!(
            "pool {name} schedules the shortest run first: this run is predicted to take {}",
            decision_duration_ms(predicted_ms)
        ),
        (_, None) => format!(
            "pool {name} schedules the shortest run first: this run has no duration estimate and goes last \
             (set --time-limit)"
        ),
    };
    Some(format!(
        "{position}; it moves to the front after waiting {}",
        decision_duration_ms(state.overdue_after_ms(run, pool))
    ))
}

fn hundredths(hundredths: u128) -> String {
    format!("{}.{:02}", hundredths / 100, hundredths % 100)
}
