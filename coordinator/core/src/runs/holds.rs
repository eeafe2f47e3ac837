//! Holds that people put on runs.
//!
//! A waiting run with a hold is in phase `Held`, like one that waits for a dependency, so the scheduler never sees it.
//! An active run continues, and enters that phase when it would be requeued.

use super::run::{Hold, Run, RunPhase};
use super::targets::changed_event;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, ensure};
use platform_spec::{QUOTAS_LEVEL, Role, RunId, Submission, UserName};
use serde::{Deserialize, Serialize};

/// The reason is stored in each run of an array.
const MAX_REASON_BYTES: usize = 200;

/// Keep a run, or the runs of an array, from starting.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HoldRuns {
    pub target: Submission,
    pub by: UserName,
    pub reason: Option<String>,
    /// Lowest role that may release the hold.
    pub release_role: Role,
}

impl HoldRuns {
    /// Returns the runs that get the hold. It never replaces a hold that needs a higher role to release.
    pub fn select<'a>(&self, state: &'a State) -> Result<Vec<&'a Run>, Rejection> {
        let reason = self.reason.as_deref().unwrap_or_default();
        ensure(
            reason.len() <= MAX_REASON_BYTES && !reason.contains(char::is_control),
            || {
                Rejection::invalid("the reason is too long or contains control characters")
                    .allowed(format!("one line of up to {MAX_REASON_BYTES} bytes"))
            },
        )?;

        let mut runs = state.changeable_runs(self.target)?;
        runs.retain(|run| run.hold.as_ref().is_none_or(|hold| self.replaces(hold)));
        Ok(runs)
    }

    fn replaces(&self, hold: &Hold) -> bool {
        if self.release_role == hold.release_role {
            self.reason.is_some() && self.reason != hold.reason
        } else {
            self.release_role.includes(hold.release_role)
        }
    }
}

impl CommandHandler for HoldRuns {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let ids: Vec<RunId> = self.select(state)?.iter().map(|run| run.id).collect();
        let Some(first) = ids.first() else {
            return Ok(Vec::new());
        };

        for id in &ids {
            let Some(run) = state.runs.get_mut(id) else {
                continue;
            };
            run.hold = Some(Box::new(Hold {
                by: self.by.clone(),
                reason: self.reason.clone(),
                at_us: state.time_us,
                release_role: self.release_role,
            }));
            if run.phase == RunPhase::Queued {
                state.move_to_held(*id);
            }
        }

        state.fill_array_slots(*first);
        Ok(vec![changed_event(self.target)])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.target.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("reason", &self.reason)
            .with("release_role", &self.release_role)
    }
}

/// Remove those holds from a run or an array that `role` may release.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReleaseRuns {
    pub target: Submission,
    pub role: Role,
}

/// The runs with a hold, divided by whether the caller may release it.
#[derive(Debug, Default)]
pub struct ReleaseSelection<'a> {
    pub released: Vec<RunId>,
    pub denied: Vec<(RunId, &'a Hold)>,
}

impl ReleaseRuns {
    pub fn select<'a>(&self, state: &'a State) -> Result<ReleaseSelection<'a>, Rejection> {
        let mut selection = ReleaseSelection::default();
        for run in state.changeable_runs(self.target)? {
            match run.hold.as_deref() {
                Some(hold) if self.role.includes(hold.release_role) => {
                    selection.released.push(run.id)
                }
                Some(hold) => selection.denied.push((run.id, hold)),
                None => {}
            }
        }
        Ok(selection)
    }
}

impl CommandHandler for ReleaseRuns {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let ids = self.select(state)?.released;
        let Some(first) = ids.first() else {
            return Ok(Vec::new());
        };

        for id in &ids {
            let Some(run) = state.runs.get_mut(id) else {
                continue;
            };
            run.hold = None;
            let spec = run.spec.clone();
            let is_single_held_run = run.phase == RunPhase::Held && run.element.is_none();
            if is_single_held_run && state.unmet_dependencies(&spec).next().is_none() {
                state.queue(*id);
            }
        }
        state.fill_array_slots(*first);

        // A node that a run was waiting for may have reconnected during the hold.
        let mut events = vec![changed_event(self.target)];
        events.extend(ids.iter().flat_map(|id| state.restart_in_place(*id)));
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.target.to_string()
    }
}

impl State {
    /// Keeps a run out of the queue. It gives up its prefetch, the GPUs preempted for it, and its slot in an array.
    pub(super) fn move_to_held(&mut self, id: RunId) {
        self.dequeue(id);
        if let Some(run) = self.runs.get_mut(&id) {
            run.phase = RunPhase::Held;
            run.prefetch = None;
            run.has_claim = false;
        }
        self.arm_start_deadline(id);
        self.free_array_slot(id);
    }
}
