//! Previews a change by applying it to a copy of the state and planning on the result.

use crate::dry_run::DryRun;
use crate::explain::{WaitReason, explain};
use coordinator_core::commands::Command;
use coordinator_core::placement::Preemption;
use coordinator_core::runs::{EndKind, RunPhase};
use coordinator_core::state::{Event, State};
use platform_spec::{PoolName, RunId};

/// Maximum plans simulated per preview, enough for near-term effects. Each round of preemption takes two plans.
const MAX_PLANS: usize = 64;

/// The predicted outcome for a queued run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// The run starts in this pool.
    Now(PoolName),
    Later(WaitReason),
}

/// Plans until the run is placed or no more runs can be. Returns `None` if the run does not exist. Counting free
/// devices is not enough, because they may be reserved or go to runs ahead in the queue.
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

/// Returns the preemptions that `command` would cause if victims exited immediately, or none if it is rejected.
///
/// Consumes a copy of the state, preferably a [`State::live_copy`], because it applies many plans.
pub fn preempted_by(state: State, now_us: u64, command: &Command) -> Vec<Preemption> {
    let mut dry_run = DryRun::new(state, now_us);
    // Exclude preemptions that would also happen without the command.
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

/// Plans and applies repeatedly, until a plan changes nothing. Returns the preemptions of all those plans.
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

/// Maximum plans applied before evaluating a change, to place the runs that can start without it.
pub(super) const MAX_BASELINE_PLANS: usize = 8;
