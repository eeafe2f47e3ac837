//! Replays a cluster's history with current or proposed quotas, to compare waits, preemptions and cost.
//!
//! The replay uses the production commands, admission and planner. Its inputs are each run's submission time and the
//! duration of its last attempt. Further assumptions are documented in [`replay`].

mod calibration;
mod figures;
mod orders;
mod proposal;
mod replay;

pub use calibration::{Calibration, LeadTimeBucket};
pub use figures::{Comparison, PeriodStats, TenantComparison, compare};
pub use orders::{OrderResult, compare_orders};
pub use proposal::{PoolChange, ProposedChanges, propose};
pub use replay::{ASSUMPTIONS, Progress, ReplayResult, replay, replay_while};

use coordinator_core::arrays::Array;
use coordinator_core::dry_run::PastRun;

/// The recorded workload of a period.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct History {
    pub since_us: u64,
    pub until_us: u64,
    /// Runs that had not ended before the period, in submission order.
    pub runs: Vec<PastRun>,
    pub arrays: Vec<Array>,
}

#[cfg(test)]
mod tests;
