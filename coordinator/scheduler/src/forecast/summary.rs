//! What a waiting run has before it: its position, who holds what it needs and until when, who will
//! give way to it, and the smallest changes that would start it now.
//!
//! Takes a copy of the state and real plans on it, so that it never says what the planner would not
//! do. Everything is bounded: a reader wants a few lines, and wants them soon.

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

/// Times at which a plan says to look again that are followed to find who gives way.
const MAX_REPLANS: usize = 3;

/// The outlook of a waiting run. Takes a copy of the state, best a [`State::live_copy`], for it takes
/// many plans to find out; `None` when the run does not wait, or waits for the first node. `durations` are of the whole
/// state.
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
    // What is free for anybody else is theirs: changes are judged on what is left then.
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

/// Who is to give way to this run, now or once those that hold have run for their first while.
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
    /// The same, knowing what plans would do: room that others will take is no room.
    pub fn with_estimate(self, forecast: &StartEstimate) -> Self {
        if forecast.starts_now {
            self
        } else {
            self.unplaced()
        }
    }
}
