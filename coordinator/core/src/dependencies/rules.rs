//! Holds runs and arrays outside the queue until their dependencies end.
//!
//! A run can depend only on earlier submissions, so cycles are impossible. An index maps each dependency to its
//! dependents, so no scan is needed when a run ends. [`State::reindex`] rebuilds the index.

use crate::runs::{Cancellation, RunOutcome, RunPhase};
use crate::state::{Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{Dependency, DependencyCondition, Submission, TenantName, WorkloadSpec};
use std::sync::Arc;

/// Maximum dependencies per run. Whenever a dependency ends, all of the run's dependencies are rechecked.
pub const MAX_DEPENDENCIES: usize = 100;

/// Actor that cancels runs whose dependencies can never be met.
const PLATFORM: &str = "the platform";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DependencyStatus {
    /// Not ended, and may still succeed.
    Pending,
    /// An unfinished array with a failed or cancelled element.
    Failing,
    /// The dependency succeeded or is archived. Had it failed, runs that need its success would already be cancelled.
    Succeeded,
    Failed,
}

impl DependencyStatus {
    fn meets(self, condition: DependencyCondition) -> bool {
        match condition {
            DependencyCondition::Ok => self == Self::Succeeded,
            DependencyCondition::Any => matches!(self, Self::Succeeded | Self::Failed),
        }
    }

    fn never_meets(self, condition: DependencyCondition) -> bool {
        condition == DependencyCondition::Ok && matches!(self, Self::Failing | Self::Failed)
    }
}

impl State {
    fn dependency_status(&self, before: Submission) -> DependencyStatus {
        match before {
            Submission::Run(run) => match self.runs.get(&run).map(|run| &run.phase) {
                Some(RunPhase::Held | RunPhase::Queued | RunPhase::Active) => {
                    DependencyStatus::Pending
                }
                Some(_) if self.runs[&run].was_stopped_early() => DependencyStatus::Succeeded,
                Some(RunPhase::Ended { outcome, .. }) if *outcome != RunOutcome::Succeeded => {
                    DependencyStatus::Failed
                }
                Some(RunPhase::Ended { .. }) | None => DependencyStatus::Succeeded,
            },
            Submission::Array(array) => match self.derived.array_progress.get(&array) {
                Some(line) => match (line.is_finished(), line.has_failures()) {
                    (false, false) => DependencyStatus::Pending,
                    (false, true) => DependencyStatus::Failing,
                    (true, true) => DependencyStatus::Failed,
                    (true, false) => DependencyStatus::Succeeded,
                },
                None => DependencyStatus::Succeeded,
            },
        }
    }

    /// Describes a dependency's failure, as a phrase to append to its id.
    fn describe_failure(&self, before: Submission) -> String {
        match before {
            Submission::Run(run) => match self.runs.get(&run).map(|run| &run.phase) {
                Some(RunPhase::Ended {
                    outcome: RunOutcome::Cancelled,
                    ..
                }) => "has been cancelled".to_owned(),
                _ => "has failed".to_owned(),
            },
            Submission::Array(array) => {
                let failed = self.derived.array_progress.get(&array).map_or(0, |line| {
                    line.failed() + line.cancelled() - line.stopped_early()
                });
                let elements = if failed == 1 { "element" } else { "elements" };
                format!("has {failed} {elements} without success")
            }
        }
    }

    /// Checks that each dependency belongs to `tenant` and can still be met.
    pub fn check_dependencies(
        &self,
        after: &[Dependency],
        tenant: &TenantName,
    ) -> Result<(), Rejection> {
        if after.len() > MAX_DEPENDENCIES {
            return Err(
                Rejection::invalid(format!("too many dependencies: {}", after.len()))
                    .allowed(format!("at most {MAX_DEPENDENCIES}"))
                    .hint("group them under an intermediate run, and depend on that run"),
            );
        }
        for Dependency { before, condition } in after {
            let owner = match before {
                Submission::Run(run) => self.runs.get(run).map(|run| &run.tenant),
                Submission::Array(array) => self.arrays.get(array).map(|array| &array.tenant),
            };
            // Report another tenant's run as not found, to avoid revealing that it exists.
            if owner != Some(tenant) {
                return Err(Rejection::new(
                    RejectionKind::NotFound,
                    format!("{before} does not exist"),
                )
                .allowed(format!("runs and arrays of tenant {tenant}"))
                .hint("see the runs with: platform runs list"));
            }
            if self.dependency_status(*before).never_meets(*condition) {
                let command = match before {
                    Submission::Run(run) => format!("platform runs show {run}"),
                    Submission::Array(array) => format!("platform runs list --array {array}"),
                };
                return Err(Rejection::refused(format!(
                    "{before} {}, so a run that depends on its success can never start",
                    self.describe_failure(*before)
                ))
                .allowed(format!(
                    "a dependency that can still succeed, or {before}:any"
                ))
                .hint(format!("see why with: {command}")));
            }
        }
        Ok(())
    }

    /// Returns the dependencies of `spec` that are not met yet.
    pub fn unmet_dependencies<'a>(
        &'a self,
        spec: &'a WorkloadSpec,
    ) -> impl Iterator<Item = Dependency> + 'a {
        spec.after.iter().copied().filter(|dependency| {
            !self
                .dependency_status(dependency.before)
                .meets(dependency.condition)
        })
    }

    /// Registers a run or array as waiting for each of its unmet dependencies. Returns whether any dependency is unmet.
    pub(crate) fn register_dependent(
        &mut self,
        dependent: Submission,
        spec: &WorkloadSpec,
    ) -> bool {
        let unmet: Vec<Dependency> = self.unmet_dependencies(spec).collect();
        for dependency in &unmet {
            self.derived.dependents.insert(dependency.before, dependent);
        }
        !unmet.is_empty()
    }

    pub(crate) fn unregister_dependent(&mut self, dependent: Submission, spec: &WorkloadSpec) {
        for dependency in &spec.after {
            self.derived.dependents.remove(dependency.before, dependent);
        }
    }

    /// Queues or cancels the dependents of submissions that have ended or can no longer succeed. Uses a loop rather
    /// than recursion, because a cancellation can cascade down a dependency chain of any length.
    pub(crate) fn resolve_dependents(&mut self, mut changed: Vec<Submission>) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(before) = changed.pop() {
            for dependent in self.derived.dependents.of(before) {
                let Some(spec) = self.spec_of(dependent) else {
                    continue;
                };
                let status = self.dependency_status(before);
                let unsatisfiable = spec.after.iter().any(|dependency| {
                    dependency.before == before && status.never_meets(dependency.condition)
                });
                if unsatisfiable {
                    let reason = format!(
                        "{before}, whose success it was to follow, {}",
                        self.describe_failure(before)
                    );
                    events.push(self.cancel_dependent(dependent, &spec, reason, &mut changed));
                    continue;
                }
                let unmet: Vec<Dependency> = self.unmet_dependencies(&spec).collect();
                if unmet.is_empty() {
                    self.unregister_dependent(dependent, &spec);
                    events.push(self.queue_dependent(dependent));
                } else if unmet.iter().all(|dependency| dependency.before != before) {
                    self.derived.dependents.remove(before, dependent);
                }
            }
        }
        events
    }

    fn spec_of(&self, submission: Submission) -> Option<Arc<WorkloadSpec>> {
        let run = match submission {
            Submission::Run(run) => run,
            Submission::Array(array) => array.first_run(),
        };
        self.runs.get(&run).map(|run| run.spec.clone())
    }

    fn queue_dependent(&mut self, dependent: Submission) -> Event {
        match dependent {
            Submission::Run(run) => {
                self.queue(run);
                Event::RunQueued {
                    run,
                    again: false,
                    warnings: Vec::new(),
                }
            }
            Submission::Array(array) => {
                self.release_elements(array);
                Event::ArrayChanged { array }
            }
        }
    }

    /// Cancels a run or array whose dependencies can never be met, and appends what was cancelled to `changed`.
    fn cancel_dependent(
        &mut self,
        dependent: Submission,
        spec: &WorkloadSpec,
        reason: String,
        changed: &mut Vec<Submission>,
    ) -> Event {
        let cancellation = Cancellation {
            by: PLATFORM.to_owned(),
            reason: Some(reason),
        };
        self.unregister_dependent(dependent, spec);
        changed.push(dependent);
        match dependent {
            Submission::Run(run) => {
                self.cancel_waiting(run, cancellation);
                Event::RunEnded { run }
            }
            Submission::Array(id) => {
                if let Some(array) = self.arrays.get(&id).cloned() {
                    changed.extend(self.end_waiting_elements(&array, &cancellation));
                }
                Event::ArrayChanged { array: id }
            }
        }
    }

    /// Checks invariant I6 (ARCHITECTURE.md): a dependent is held and indexed if and only if it has unmet dependencies.
    /// `fresh` is a copy of this state with rebuilt indexes.
    pub(crate) fn check_dependency_invariants(&self, fresh: &Self) -> Vec<String> {
        let mut violations = self.dependency_violations();
        if fresh.derived.dependents != self.derived.dependents {
            violations.push(format!(
                "dependent index is {:?}, expected {:?}",
                self.derived.dependents, fresh.derived.dependents
            ));
        }
        violations
    }

    fn dependency_violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        for run in self.runs.values() {
            for dependency in &run.spec.after {
                let last = match dependency.before {
                    Submission::Run(before) => before,
                    Submission::Array(array) => array.first_run(),
                };
                if last >= run.id {
                    violations.push(format!(
                        "{} depends on {dependency}, which was submitted later",
                        run.id
                    ));
                }
                let unsatisfiable = self
                    .dependency_status(dependency.before)
                    .never_meets(dependency.condition);
                // Check only held and queued runs. An array element that is being stopped stays active during its
                // grace period.
                let is_waiting = matches!(run.phase, RunPhase::Held | RunPhase::Queued);
                if unsatisfiable && is_waiting {
                    violations.push(format!(
                        "{} is still waiting, but {dependency} can never be met",
                        run.id
                    ));
                }
            }
            let waits = self.unmet_dependencies(&run.spec).next().is_some();
            let held = run.phase == RunPhase::Held;
            let held_otherwise = (run.element.is_some() || run.hold.is_some()) && held && !waits;
            if held != (waits && !run.is_ended()) && !held_otherwise {
                violations.push(format!(
                    "{}: inconsistent hold: held={held}, unmet_dependencies={waits}",
                    run.id
                ));
            }
        }
        violations
    }
}
