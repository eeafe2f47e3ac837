//! Builds a waiting run's start estimate: queue position, blocking runs, expected victims and suggested changes.
//!
//! Uses real plans on a copy of the state, so the result agrees with the planner. Work and output are bounded.

use super::preview::MAX_BASELINE_PLANS;
use super::start_time::{Durations, estimate};
use super::suggestions::{self, victims};
use super::{holders, position};
use crate::dry_run::DryRun;
use crate::explain::WaitReason;
use crate::plan::Plan;
use coordinator_core::runs::RunPhase;
use coordinator_core::state::State;
use platform_spec::RunId;
use platform_spec::estimates::{PlannedPreemption, StartEstimate};

/// Maximum number of future plans simulated to find the runs that will be preempted.
const MAX_REPLANS: usize = 3;

/// Computes the start estimate, or `None` if the run is not queued or no node has joined. Consumes a copy of the state,
/// preferably a [`State::live_copy`]. `durations` must come from the full state.
pub fn start_estimate(
    state: State,
    durations: &Durations,
    id: RunId,
    now_us: u64,
) -> Option<StartEstimate> {
    let run = state.runs().get(&id)?.clone();
    if run.phase != RunPhase::Queued || state.nodes().is_empty() {
        return None;
    }
    let position = position::of(&state, &run);
    let (holders, more_holders) = holders::of(&state, &run);
    // Place every run that can already start, then evaluate changes against the remaining capacity.
    let mut dry_run = DryRun::new(state, now_us);
    let mut gives_way = None;
    let mut reserved = Vec::new();
    for _ in 0..MAX_BASELINE_PLANS {
        let plan = dry_run.place();
        if plan.placements.is_empty() {
            reserved.clone_from(&plan.reservations);
            gives_way = expected_victims(&mut dry_run, plan, id);
            break;
        }
    }
    let starts_now = dry_run
        .state()
        .runs()
        .get(&id)
        .is_some_and(|run| run.phase != RunPhase::Queued);
    let (start, changes) = if starts_now {
        (None, Vec::new())
    } else {
        let (dry_run, changes) = suggestions::suggest(dry_run, &run, &reserved);
        let (state, now_us) = dry_run.into_parts();
        (estimate(state, durations, id, now_us), changes)
    };
    Some(StartEstimate {
        position,
        holders,
        more_holders,
        gives_way,
        start,
        starts_now,
        changes,
    })
}

/// Returns the runs that will be preempted for run `id`, either now or once they have had their minimum run time.
fn expected_victims(dry_run: &mut DryRun, mut plan: Plan, id: RunId) -> Option<PlannedPreemption> {
    let mut at_us = dry_run.now_us();
    for _ in 0..MAX_REPLANS {
        let runs = victims(&plan, id);
        if !runs.is_empty() {
            return Some(PlannedPreemption { runs, at_us });
        }
        at_us = plan.replan_at_us.filter(|replan_us| *replan_us > at_us)?;
        plan = dry_run.propose(at_us);
    }
    None
}

impl WaitReason {
    /// Corrects the explanation if the estimate shows that other runs will take the free capacity.
    pub fn with_estimate(self, forecast: &StartEstimate) -> Self {
        if forecast.starts_now {
            self
        } else {
            self.unplaced()
        }
    }
}
