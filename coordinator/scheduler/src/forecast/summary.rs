//! What a waiting run has before it: its position, who holds what it needs and until when, who will
//! give way to it, and the smallest changes that would start it now.
//!
//! Takes a copy of the state and real plans on it, so that it never says what the planner would not
//! do. Everything is bounded: a reader wants a few lines, and wants them soon.

use super::preview::MAX_PLANS_BEFORE;
use super::start_time::{Durations, estimate};
use super::suggestions::{self, victims};
use super::{holders, position};
use crate::dry_run::Trial;
use crate::explain::Waiting;
use crate::plan::Plan;
use coordinator_core::runs::RunPhase;
use coordinator_core::state::State;
use platform_spec::RunId;
use platform_spec::estimates::{GivesWay, Outlook};

/// Times at which a plan says to look again that are followed to find who gives way.
const MOST_LOOKS_AGAIN: usize = 3;

/// The outlook of a waiting run. Takes a copy of the state, best a [`State::live_copy`], for it takes
/// many plans to find out; `None` when the run does not wait, or waits for the first node. `durations` are of the whole
/// state.
pub fn outlook(state: State, durations: &Durations, id: RunId, now_us: u64) -> Option<Outlook> {
    let run = state.runs().get(&id)?.clone();
    if run.phase != RunPhase::Queued || state.nodes().is_empty() {
        return None;
    }
    let position = position::of(&state, &run);
    let (holders, more_holders) = holders::of(&state, &run);
    // What is free for anybody else is theirs: changes are judged on what is left then.
    let mut trial = Trial::new(state, now_us);
    let mut gives_way = None;
    let mut kept = Vec::new();
    for _ in 0..MAX_PLANS_BEFORE {
        let plan = trial.place();
        if plan.placements.is_empty() {
            kept.clone_from(&plan.reservations);
            gives_way = giving_way(&mut trial, plan, id);
            break;
        }
    }
    let starts_now = trial
        .state()
        .runs()
        .get(&id)
        .is_some_and(|run| run.phase != RunPhase::Queued);
    let (start, changes) = if starts_now {
        (None, Vec::new())
    } else {
        let (trial, changes) = suggestions::smallest(trial, &run, &kept);
        let (state, now_us) = trial.into_parts();
        (estimate(state, durations, id, now_us), changes)
    };
    Some(Outlook {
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
fn giving_way(trial: &mut Trial, mut plan: Plan, id: RunId) -> Option<GivesWay> {
    let mut at_us = trial.now_us();
    for _ in 0..MOST_LOOKS_AGAIN {
        let runs = victims(&plan, id);
        if !runs.is_empty() {
            return Some(GivesWay { runs, at_us });
        }
        at_us = plan.again_at_us.filter(|again_us| *again_us > at_us)?;
        plan = trial.propose(at_us);
    }
    None
}

impl Waiting {
    /// The same, knowing what plans would do: room that others will take is no room.
    pub fn beside(self, outlook: &Outlook) -> Self {
        if outlook.starts_now {
            self
        } else {
            self.unplaced()
        }
    }
}
