//! What a change would do, found by doing it to a copy: the same commands, the same plans.

use crate::dry_run::DryRun;
use crate::explain::{WaitReason, explain};
use coordinator_core::commands::Command;
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::{Event, State};
use platform_spec::{PoolName, RunId};

/// Plans looked ahead at most. A plan that stops anybody is followed by one that places who waited for
/// it; a reader of a dry run wants the first rounds, not the week.
const MAX_PLANS: usize = 64;

/// What the next plans do with a queued run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// They place it in this pool.
    Now(PoolName),
    /// They leave it waiting.
    Later(WaitReason),
}

/// Plans until a run is placed or nothing more is; `None` if the run does not exist. Free devices do not
/// answer this: they may be reserved, or go to runs ahead of it.
pub fn predict_start(mut dry_run: DryRun, id: RunId) -> Option<Start> {
    for _ in 0..MAX_BASELINE_PLANS {
        let plan = dry_run.place();
        if plan.placements.is_empty() || plan.places(id) {
            break;
        }
    }
    let run = dry_run.state().runs().get(&id)?;
    Some(match run.phase {
        RunPhase::Active => Start::Now(run.last_pool()?.clone()),
        _ => Start::Later(explain(dry_run.state(), run).unplaced()),
    })
}

/// The runs that would be stopped for others if `command` were applied now and every run that is told
/// to stop did so at once. Empty when the command would be refused.
///
/// Takes a copy, best a [`State::live_copy`], for it takes many plans to find out.
pub fn preempted_by(state: State, now_us: u64, command: &Command) -> Vec<Preemption> {
    let mut dry_run = DryRun::new(state, now_us);
    // What would be stopped without the change is not of its making.
    let baseline = settle(dry_run.clone());
    if dry_run
        .apply(command.clone())
        .iter()
        .any(|event| matches!(event, Event::Rejected { .. }))
    {
        return Vec::new();
    }
    let mut caused = settle(dry_run);
    caused.retain(|preemption| {
        !baseline
            .iter()
            .any(|other| (other.run, other.attempt) == (preemption.run, preemption.attempt))
    });
    caused
}

/// Plans until a plan has nothing to say, and who was stopped on the way.
fn settle(mut dry_run: DryRun) -> Vec<Preemption> {
    let mut stopped = Vec::new();
    for _ in 0..MAX_PLANS {
        let plan = dry_run.plan();
        match plan.replan_at_us {
            Some(at_us) if plan.is_empty() && at_us > dry_run.now_us() => dry_run.advance_to(at_us),
            _ if plan.is_empty() => break,
            _ => {}
        }
        for preemption in &plan.preemptions {
            dry_run.end(preemption.run, &EndKind::Stopped);
        }
        stopped.extend(plan.preemptions);
    }
    stopped
}

/// Plans made to find out what would be placed anyway, before anything is changed.
pub(super) const MAX_BASELINE_PLANS: usize = 8;
