//! Changes the priority and the time limits of submitted runs.

use super::extensions::ExtensionCheck;
use super::run::{Run, RunPhase};
use super::targets::changed_event;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State, index_preemptible};
use coordinator_admission::runs::SpecUpdate;
use coordinator_admission::{Rejection, ensure};
use platform_spec::{QUOTAS_LEVEL, Role, RunId, Submission, WorkloadSpec, duration_ms};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Change a run, or all runs of an array that have not ended. If one of them cannot be changed, none is.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct UpdateRuns {
    pub target: Submission,
    pub update: SpecUpdate,
    pub role: Role,
}

/// A run and the spec that an update gives it.
#[derive(Debug)]
pub struct UpdatedRun<'a> {
    pub run: &'a Run,
    pub spec: Arc<WorkloadSpec>,
}

impl UpdatedRun<'_> {
    /// Returns the new time limit of the active attempt, if it changes and the attempt is not being stopped.
    pub fn new_attempt_limit_ms(&self) -> Option<u64> {
        let continues = self.run.phase == RunPhase::Active && self.run.stop_reason().is_none();
        let limit_ms = self.run.time_limit_with_ms(&self.spec);
        limit_ms.filter(|_| continues && limit_ms != self.run.time_limit_ms())
    }

    /// Whether the active attempt is past its new limit, or past the old one, which its agent is already enforcing.
    pub fn times_out_by(&self, now_us: u64) -> bool {
        self.new_attempt_limit_ms().is_some_and(|new_ms| {
            let limit_ms = new_ms.min(self.run.time_limit_ms().unwrap_or(u64::MAX));
            self.run.reaches_limit_us(limit_ms, now_us) <= now_us
        })
    }

    fn check_total(&self) -> Result<(), Rejection> {
        let Some(total_ms) = self.spec.total_time_limit_ms else {
            return Ok(());
        };
        let id = self.run.id;
        let used_ms = self.run.past_run_time_ms();

        ensure(total_ms > used_ms, || {
            Rejection::refused(format!(
                "earlier attempts of {id} have already used a total time limit of {}",
                duration_ms(total_ms)
            ))
            .allowed(format!("more than {}", duration_ms(used_ms)))
            .hint(format!("to end the run: platform runs cancel {id}"))
        })
    }
}

impl UpdateRuns {
    /// Checks the update, and returns the runs that it changes.
    pub fn select<'a>(&self, state: &'a State) -> Result<Vec<UpdatedRun<'a>>, Rejection> {
        let mut selected: Vec<UpdatedRun<'a>> = Vec::new();
        let mut extensions = ExtensionCheck::new(state, self.role);

        for run in state.changeable_runs(self.target)? {
            let spec = match selected.last() {
                // The runs of an array keep sharing one spec.
                Some(previous) if Arc::ptr_eq(&previous.run.spec, &run.spec) => {
                    previous.spec.clone()
                }
                _ => {
                    let context = state.admission_context(&run.tenant)?;
                    Arc::new(
                        self.update
                            .resolve(context.with_role(Some(self.role)), &run.spec)?,
                    )
                }
            };

            let updated = UpdatedRun { run, spec };
            updated.check_total()?;
            if let Some(new_ms) = updated.new_attempt_limit_ms()
                && run.time_limit_ms().is_some_and(|old_ms| new_ms > old_ms)
            {
                extensions.check(run, new_ms)?;
            }
            selected.push(updated);
        }

        selected.retain(|updated| updated.spec != updated.run.spec);
        Ok(selected)
    }
}

impl CommandHandler for UpdateRuns {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let selected = self.select(state)?.into_iter();
        let specs: Vec<_> = selected
            .map(|updated| (updated.run.id, updated.spec))
            .collect();
        if specs.is_empty() {
            return Ok(Vec::new());
        }

        let mut events = Vec::new();
        for (run, spec) in specs {
            if state.derived.active.contains(&run) {
                state.update_active_run(run, spec);
                events.push(Event::RunUpdated { run });
            } else {
                state.update_waiting_run(run, spec);
            }
        }

        if self.update.sets_priority() && !events.is_empty() {
            // A discount may depend on the priority class.
            state.reprice_live_grants(state.time_us);
        }
        events.push(changed_event(self.target));
        events.dedup();
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.target.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("role", &self.role)
            .with("priority", &self.update.priority)
            .with("class", &self.update.priority_class)
            .with("time_limit_ms", &self.update.time_limit_ms)
            .with("total_time_limit_ms", &self.update.total_time_limit_ms)
    }
}

impl State {
    fn update_active_run(&mut self, id: RunId, spec: Arc<WorkloadSpec>) {
        if let Some(run) = self.runs.get(&id) {
            index_preemptible(&mut self.derived.preemptible, run, false);
        }
        self.replace_spec(id, spec);
        if let Some(run) = self.runs.get(&id).filter(|run| run.can_be_preempted()) {
            index_preemptible(&mut self.derived.preemptible, run, true);
        }

        // The planner caches both end times and priorities by node.
        self.mark_end_time_changed(id);
    }

    fn update_waiting_run(&mut self, id: RunId, spec: Arc<WorkloadSpec>) {
        let Some(run) = self.runs.get_mut(&id) else {
            return;
        };
        if spec.priority < run.spec.priority {
            // Otherwise it would start before the runs that it preempted, which may now outrank it.
            run.has_claim = false;
            self.derived.preemptors.remove(&id);
        }

        let is_in_queue = self.derived.queues.contains(run);
        self.derived.queues.remove(run);
        self.replace_spec(id, spec);
        if is_in_queue {
            self.update_queue_position(id);
        }
    }

    fn replace_spec(&mut self, id: RunId, spec: Arc<WorkloadSpec>) {
        if let Some(run) = self.runs.get_mut(&id) {
            if spec.time_limit_ms != run.spec.time_limit_ms {
                run.predicted_ms = self.history.predict_ms(&run.user, &spec);
            }
            run.spec = spec;
        }
    }
}
