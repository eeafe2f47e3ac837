//! Looks up cached steps, and cancels steps when their pipeline ends.
//!
//! A step can reuse any of the tenant's runs with the same cache key. The pipeline checks those runs' inputs and picks
//! one. If the pipeline has already used one of them, it gets the same run again, which lets it resume after a crash.

use super::types::{Pipelines, can_succeed, full_key};
use crate::runs::{Run, RunPhase};
use crate::state::{Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{LEADER, RunId, TenantName};
use std::collections::BTreeSet;

impl State {
    pub fn pipelines(&self) -> &Pipelines {
        &self.pipelines
    }

    /// Returns the run if it may submit steps: it must be active and not cancelled.
    pub(super) fn active_pipeline_run(&self, id: RunId) -> Result<&Run, Rejection> {
        let run = self.runs.get(&id);
        let run = run.filter(|run| run.phase == RunPhase::Active && run.cancelled.is_none());
        run.ok_or_else(|| {
            Rejection::new(
                RejectionKind::Conflict,
                format!("{id} is no longer running"),
            )
        })
    }

    /// Returns the tenant's successful or unfinished runs with this cache key (from `full_key`), newest first.
    fn runs_with_key<'a>(
        &'a self,
        tenant: &'a TenantName,
        key: &str,
    ) -> impl Iterator<Item = RunId> + Clone + use<'a> {
        let runs = self.pipelines.by_key.get(key).into_iter().flatten().rev();
        runs.filter_map(|id| self.runs.get(id))
            .filter(move |run| {
                run.tenant == *tenant && can_succeed(run) && !self.is_deleted(run.id)
            })
            .map(|run| run.id)
    }

    /// Returns the runs that a pipeline may reuse for a step with this cache `key` and container `image`, newest first.
    pub fn cache_candidates<'a>(
        &'a self,
        pipeline: &'a Run,
        key: &str,
        image: Option<&str>,
    ) -> impl Iterator<Item = RunId> + use<'a> {
        self.runs_with_key(&pipeline.tenant, &full_key(key, image, &pipeline.spec))
    }

    /// Finds a run to reuse for a step: the run that this pipeline used before, or else the newest acceptable run.
    pub fn find_cached_step(
        &self,
        pipeline: RunId,
        tenant: &TenantName,
        key: &str,
        newer_than: Option<RunId>,
        accepts: impl Fn(&RunId) -> bool,
    ) -> Option<RunId> {
        let mut usable = self
            .runs_with_key(tenant, key)
            .take_while(|id| Some(*id) > newer_than);
        let own = self.pipelines.runs.get(&pipeline);
        let is_own = |id: &RunId| own.is_some_and(|own| own.steps.contains_key(id));
        usable.clone().find(is_own).or_else(|| usable.find(accepts))
    }

    /// Cancels the steps of ended pipelines, and notifies schedules of ended runs.
    pub(crate) fn reconcile_pipelines(&mut self, events: &mut Vec<Event>) {
        if self.pipelines.is_empty() && self.schedules.is_empty() {
            return;
        }
        // Iterate by index, because cancelling a step appends more events.
        let mut next = 0;
        while let Some(event) = events.get(next) {
            next += 1;
            if let Event::RunEnded { run } = *event {
                self.update_schedules_on_end(run);
                events.extend(self.cancel_steps(run));
            }
        }
    }

    fn cancel_steps(&mut self, ended: RunId) -> Vec<Event> {
        let Some(pipeline) = self.pipelines.runs.get(&ended) else {
            return Vec::new();
        };
        let live = pipeline.steps.keys().filter(|run| self.live.contains(run));
        let mut orphans: Vec<RunId> = live.copied().collect();
        if !orphans.is_empty() {
            for other in self
                .live
                .iter()
                .filter_map(|id| self.pipelines.runs.get(id))
            {
                orphans.retain(|run| !other.steps.contains_key(run));
            }
        }
        let reason = format!("its pipeline {ended} has ended");
        let cancel = |run| self.cancel(run, LEADER, Some(reason.clone()));
        orphans.into_iter().flat_map(cancel).flatten().collect()
    }

    /// Checks invariant I6 (ARCHITECTURE.md): every live step belongs to a live pipeline or has been cancelled.
    pub(crate) fn check_pipeline_invariants(&self, fresh: &Self) -> Vec<String> {
        let pipelines = self
            .live
            .iter()
            .filter_map(|id| self.pipelines.runs.get(id));
        let wanted: BTreeSet<&RunId> = pipelines.flat_map(|one| one.steps.keys()).collect();
        let steps = self
            .live
            .iter()
            .filter(|id| self.pipelines.steps.contains_key(id));
        let steps = steps.filter(|id| !wanted.contains(id) && can_succeed(&self.runs[*id]));
        let mut violations: Vec<String> = steps
            .map(|id| format!("{id} outlives its pipeline"))
            .collect();
        if fresh.pipelines != self.pipelines {
            violations.push("the step cache index differs from a rebuilt one".to_owned());
        }
        violations
    }
}
