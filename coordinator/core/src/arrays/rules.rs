//! Concurrency limits and progress of arrays.
//!
//! An array's runs (its elements) wait outside the queue until a concurrency slot is free. The scheduler sees only
//! queued runs, so it cannot exceed the limit. [`State::reindex`] rebuilds each array's progress from its runs.

use super::index::ArrayProgress;
use super::types::Array;
use crate::costs;
use crate::runs::{Cancellation, Run, RunOutcome, RunPhase, StopReason, home_tenant};
use crate::state::{ApplyResult, Event, State};
use coordinator_admission::runs::AdmittedRun;
use coordinator_admission::runs::arrays::{self, Elements};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{
    ArrayElement, ArrayId, ArrayRequest, LedgerRow, Role, RunId, Submission, TenantName, UserName,
    WorkloadSpec,
};
use std::collections::BTreeMap;
use std::sync::Arc;

impl State {
    pub fn arrays(&self) -> &BTreeMap<ArrayId, Array> {
        &self.arrays
    }

    pub fn array_progress(&self, array: ArrayId) -> Option<&ArrayProgress> {
        self.derived.array_progress.get(&array)
    }

    pub fn elements(&self, array: &Array) -> impl Iterator<Item = &Run> {
        self.runs.range(array.runs()).map(|(_, run)| run)
    }

    /// Returns the elements of an array that hold devices, in order.
    pub fn active_elements(&self, array: &Array) -> impl Iterator<Item = &Run> {
        self.derived
            .active
            .range(array.runs())
            .filter_map(|id| self.runs.get(id))
    }

    /// Checks whether an array charged to `tenant` may be submitted, without changing the state.
    pub fn admit_array(
        &self,
        tenant: &TenantName,
        role: Option<Role>,
        spec: WorkloadSpec,
        request: &ArrayRequest,
    ) -> Result<(AdmittedRun, Elements), Rejection> {
        let elements = arrays::elements(request)?;
        let admitted = self.admit(tenant, role, spec)?;
        arrays::check_size(&admitted.spec, &elements)?;
        Ok((admitted, elements))
    }

    pub(super) fn submit_array(
        &mut self,
        spec: &WorkloadSpec,
        request: &ArrayRequest,
        tenant: &TenantName,
        user: &UserName,
        role: Option<Role>,
        actor: &str,
    ) -> ApplyResult {
        let charged = spec.tenant.clone().unwrap_or_else(|| tenant.clone());
        let home = home_tenant(actor, tenant, &charged);
        let (admitted, elements) = self.admit_array(&charged, role, spec.clone(), request)?;
        let id = ArrayId(self.next_run);
        let spec = Arc::new(admitted.spec);
        let mut progress = ArrayProgress::default();
        let size = u32::try_from(elements.len()).unwrap_or(u32::MAX);
        for (index, parameters) in elements {
            let element = ArrayElement {
                array: id,
                index,
                parameters,
                trials_ahead: None,
                stopped_early: false,
            };
            let run = self.new_run(spec.clone(), &charged, user, Some(element));
            self.set_home_tenant(run, home.clone());
            progress.held.insert(run);
        }
        self.arrays.insert(
            id,
            Array {
                id,
                tenant: charged,
                user: user.clone(),
                size,
                most_alive: request.most_alive,
                home,
                objective: request.objective.clone(),
            },
        );
        self.derived.array_progress.insert(id, progress);
        if !self.register_dependent(Submission::Array(id), &spec) {
            self.release_elements(id);
        }
        Ok(vec![Event::ArraySubmitted {
            array: id,
            warnings: admitted.warnings,
        }])
    }

    /// Moves an array's waiting runs into the queue, up to its concurrency limit, once its dependencies are met.
    pub(crate) fn release_elements(&mut self, id: ArrayId) -> Vec<RunId> {
        let mut released = Vec::new();
        let Some(array) = self.arrays.get(&id) else {
            return released;
        };
        let limit = array.most_alive.unwrap_or(u32::MAX);
        if self.array_awaits_dependencies(array) {
            return released;
        }
        let Some(progress) = self.derived.array_progress.get_mut(&id) else {
            return released;
        };

        let free_slots = limit.saturating_sub(progress.released) as usize;
        let has_no_hold = |id: &RunId| self.runs.get(id).is_some_and(|run| run.hold.is_none());
        released.extend(
            progress
                .held
                .iter()
                .copied()
                .filter(has_no_hold)
                .take(free_slots),
        );
        for element in &released {
            progress.held.remove(element);
            progress.released += 1;
        }

        for element in &released {
            self.queue(*element);
        }
        released
    }

    fn array_id_of(&self, run: RunId) -> Option<ArrayId> {
        Some(self.runs.get(&run)?.element.as_ref()?.array)
    }

    /// Counts a run that has returned to phase `Held` as waiting for a slot again, if it belongs to an array.
    pub(crate) fn free_array_slot(&mut self, run: RunId) {
        if let Some(array) = self.array_id_of(run)
            && let Some(progress) = self.derived.array_progress.get_mut(&array)
            && progress.held.insert(run)
        {
            progress.released = progress.released.saturating_sub(1);
        }
    }

    /// Queues as many runs as the array of `run` has free slots, if it belongs to one.
    pub(crate) fn fill_array_slots(&mut self, run: RunId) {
        if let Some(array) = self.array_id_of(run) {
            self.release_elements(array);
        }
    }

    /// Whether the array has unmet dependencies. All its runs have the same dependencies, so checking one run is
    /// enough.
    pub fn array_awaits_dependencies(&self, array: &Array) -> bool {
        self.derived
            .array_progress
            .get(&array.id)
            .and_then(|progress| progress.held.first())
            .and_then(|first| self.runs.get(first))
            .is_some_and(|run| self.unmet_dependencies(&run.spec).next().is_some())
    }

    /// Counts an ended element and queues the next one. Also returns the array's id if the array has just finished or
    /// had its first failure.
    pub(crate) fn on_element_ended(&mut self, id: RunId) -> (Vec<Event>, Option<ArrayId>) {
        let Some((array, outcome, at_us)) = self.runs.get(&id).and_then(|run| match &run.phase {
            RunPhase::Ended { outcome, at_us } => {
                Some((run.element.as_ref()?.array, outcome.clone(), *at_us))
            }
            _ => None,
        }) else {
            return (Vec::new(), None);
        };
        let Some(progress) = self.derived.array_progress.get_mut(&array) else {
            return (Vec::new(), None);
        };
        let had_failures = progress.has_failures();
        // If the element ended while still held, it was never counted in `released` (the queued or active elements).
        let none_is_held = if progress.held.remove(&id) {
            progress.held.is_empty()
        } else {
            progress.released = progress.released.saturating_sub(1);
            false
        };
        progress.count_end(&outcome, 1, at_us);
        progress.stopped_early += u32::from(self.runs[&id].was_stopped_early());
        let should_notify = progress.is_finished() || progress.has_failures() != had_failures;
        if none_is_held && let Some(spec) = self.runs.get(&id).map(|run| run.spec.clone()) {
            self.unregister_dependent(Submission::Array(array), &spec);
        }
        let events = self
            .release_elements(array)
            .into_iter()
            .map(|run| Event::RunQueued {
                run,
                again: false,
                warnings: Vec::new(),
            })
            .collect();
        (events, should_notify.then_some(array))
    }

    pub(super) fn cancel_array(
        &mut self,
        id: ArrayId,
        by: &str,
        reason: Option<&String>,
    ) -> ApplyResult {
        let progress = self.array_progress(id);
        if progress.is_some_and(ArrayProgress::is_finished) || self.is_archived(id.first_run()) {
            return Err(
                Rejection::new(RejectionKind::Conflict, format!("{id} has already ended")).hint(
                    format!("see the results with: platform runs list --array {id}"),
                ),
            );
        }
        let Some(array) = self.arrays.get(&id).cloned() else {
            return Err(unknown_array(id));
        };
        let cancellation = Cancellation {
            by: by.to_owned(),
            reason: reason.cloned(),
        };
        let mut ended = self.end_waiting_elements(&array, &cancellation);
        ended.push(Submission::Array(id));
        let active: Vec<RunId> = self.derived.active.range(array.runs()).copied().collect();
        let mut events = vec![Event::ArrayChanged { array: id }];
        for element in active {
            if let Some(run) = self.runs.get_mut(&element) {
                run.cancelled.get_or_insert_with(|| cancellation.clone());
            }
            events.extend(self.stop_attempt(element, StopReason::Cancelled));
        }
        events.extend(self.resolve_dependents(ended));
        Ok(events)
    }

    /// Cancels and returns the array's waiting runs, whether or not they have entered the queue.
    pub(crate) fn end_waiting_elements(
        &mut self,
        array: &Array,
        cancellation: &Cancellation,
    ) -> Vec<Submission> {
        let waiting: Vec<RunId> = self
            .elements(array)
            .filter(|run| matches!(run.phase, RunPhase::Held | RunPhase::Queued))
            .map(|run| run.id)
            .collect();
        let held = self
            .derived
            .array_progress
            .get(&array.id)
            .map_or(0, |progress| progress.held.len());
        if let Some(first) = self.runs.get(&array.id.first_run()) {
            let spec = first.spec.clone();
            self.unregister_dependent(Submission::Array(array.id), &spec);
        }
        for id in &waiting {
            self.cancel_waiting(*id, cancellation.clone());
        }
        let queued = u32::try_from(waiting.len().saturating_sub(held)).unwrap_or(u32::MAX);
        let time_us = self.time_us;
        if let Some(progress) = self.derived.array_progress.get_mut(&array.id) {
            progress.held.clear();
            progress.released = progress.released.saturating_sub(queued);
            let count = u32::try_from(waiting.len()).unwrap_or(u32::MAX);
            if count > 0 {
                progress.count_end(&RunOutcome::Cancelled, count, time_us);
            }
        }
        waiting.into_iter().map(Submission::Run).collect()
    }

    /// Adds a finished rank's cost and GPU time to the totals of its run's array.
    pub(crate) fn count_element_cost(&mut self, id: RunId, rows: &[LedgerRow]) {
        let progress = self
            .runs
            .get(&id)
            .and_then(|run| run.element.as_ref())
            .and_then(|element| self.derived.array_progress.get_mut(&element.array));
        if let Some(progress) = progress {
            progress.cost_micro += rows.iter().map(LedgerRow::cost_micro).sum::<u64>();
            progress.gpu_milli_us += rows.iter().map(LedgerRow::gpu_milli_us).sum::<u128>();
        }
    }

    /// Rebuilds each array's progress, and makes its runs share one spec again. A snapshot stores a copy for each run.
    pub(crate) fn reindex_arrays(&mut self) {
        self.derived.array_progress.clear();
        for array in self.arrays.values() {
            let mut progress = ArrayProgress::default();
            let mut shared: Option<Arc<WorkloadSpec>> = None;
            for (id, run) in self.runs.range_mut(array.runs()) {
                match &shared {
                    Some(spec) if Arc::ptr_eq(spec, &run.spec) => {}
                    Some(spec) if *spec == run.spec => run.spec = spec.clone(),
                    // After an update, later runs differ from those that had already ended.
                    _ => shared = Some(run.spec.clone()),
                }
                match &run.phase {
                    RunPhase::Held => {
                        progress.held.insert(*id);
                    }
                    RunPhase::Queued | RunPhase::Active => progress.released += 1,
                    RunPhase::Ended { outcome, at_us } => progress.count_end(outcome, 1, *at_us),
                }
                progress.stopped_early += u32::from(run.was_stopped_early());
                for row in costs::closed_ledger_rows(run) {
                    progress.cost_micro += row.cost_micro();
                    progress.gpu_milli_us += row.gpu_milli_us();
                }
            }
            self.derived.array_progress.insert(array.id, progress);
        }
        let held: Vec<(ArrayId, Arc<WorkloadSpec>)> = self
            .derived
            .array_progress
            .iter()
            .filter_map(|(id, progress)| {
                Some((*id, self.runs.get(progress.held.first()?)?.spec.clone()))
            })
            .collect();
        for (id, spec) in held {
            self.register_dependent(Submission::Array(id), &spec);
        }
    }

    /// Checks invariant I6 (ARCHITECTURE.md): each array stays within its concurrency limit, holds back no run that
    /// could be queued, and has correct counts. `fresh` is a copy of this state with rebuilt indexes.
    pub(crate) fn check_array_invariants(&self, fresh: &Self) -> Vec<String> {
        let mut violations = self.array_violations();
        if fresh.derived.array_progress != self.derived.array_progress {
            violations.push(format!(
                "array progress is {:?}, expected {:?}",
                self.derived.array_progress, fresh.derived.array_progress
            ));
        }
        violations
    }

    fn array_violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for (id, array) in &self.arrays {
            let Some(progress) = self.derived.array_progress.get(id) else {
                violations.push(format!("{id} has no progress entry"));
                continue;
            };
            let limit = array.most_alive.unwrap_or(u32::MAX);
            let alive = self.active_elements(array).count();
            if progress.released > limit || alive > limit as usize {
                violations.push(format!(
                    "{id}: {} released and {alive} active, but the limit is {limit}",
                    progress.released
                ));
            }
            let awaits_slot = |run: &Run| run.phase == RunPhase::Held && run.hold.is_none();
            let held_needlessly = self.elements(array).any(awaits_slot)
                && progress.released < limit
                && !self.array_awaits_dependencies(array);
            if held_needlessly {
                violations.push(format!(
                    "{id}: {:?} are held although slots are free",
                    progress.held
                ));
            }
            for run in self.elements(array) {
                if run.element.as_ref().map(|element| element.array) != Some(*id) {
                    violations.push(format!("{} is not an element of {id}", run.id));
                }
            }
        }
        violations
    }
}

fn unknown_array(id: ArrayId) -> Rejection {
    Rejection::new(RejectionKind::NotFound, format!("{id} does not exist"))
        .hint("see the arrays with: platform runs list")
}
