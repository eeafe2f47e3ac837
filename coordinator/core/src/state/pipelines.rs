//! Pipelines and their steps: which run answers a request for a step, and what ends with a pipeline.
//!
//! A step is started only if no run of the tenant has computed it or is computing it. That one rule is the cache, and it
//! lets a pipeline continue after a crash: the next attempt asks for the same steps and gets the same runs.

use super::{Event, State};
use crate::model::{LEADER, Pipeline, Run, RunId, RunOutcome, RunPhase, Step, StepUse, TenantName};
use crate::policy::{Refusal, RefusalKind};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// All pipelines and steps, ended ones too.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub struct Pipelines {
    /// Pipelines, by their own run.
    pub runs: BTreeMap<RunId, Pipeline>,
    /// Steps, by their run.
    pub steps: BTreeMap<RunId, Step>,
    /// Derived: the runs of each key, oldest first.
    #[serde(skip)]
    by_key: BTreeMap<String, Vec<RunId>>,
}

impl Pipelines {
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    pub(super) fn reindex(&mut self) {
        self.by_key.clear();
        for (run, step) in &self.steps {
            self.by_key.entry(step.key.clone()).or_default().push(*run);
        }
    }

    /// The pipeline of a run, which becomes one if it is not yet.
    pub(super) fn begin(&mut self, run: RunId, name: &str) -> &mut Pipeline {
        self.runs.entry(run).or_insert_with(|| Pipeline {
            name: name.to_owned(),
            started_by: None,
            steps: BTreeMap::new(),
            decisions: Vec::new(),
        })
    }

    pub(super) fn add_step(&mut self, run: RunId, step: Step) {
        self.by_key.entry(step.key.clone()).or_default().push(run);
        self.steps.insert(run, step);
    }

    /// The steps whose results a step took when it ran.
    pub fn needs(&self, run: RunId) -> &[RunId] {
        let step = self.steps.get(&run);
        let used = step.and_then(|step| self.runs.get(&step.pipeline)?.steps.get(&run));
        used.map_or(&[], |used| &used.needs)
    }

    /// A step and all steps from which its inputs come, oldest first.
    pub fn lineage(&self, run: RunId) -> BTreeSet<RunId> {
        let mut found = BTreeSet::new();
        let mut open = vec![run];
        while let Some(run) = open.pop() {
            if self.steps.contains_key(&run) && found.insert(run) {
                open.extend(self.needs(run));
            }
        }
        found
    }
}

impl Pipeline {
    /// Adds a step. Answers whether it is new to this pipeline.
    pub(super) fn take_step(&mut self, run: RunId, needs: &[RunId]) -> bool {
        let is_new = !self.steps.contains_key(&run);
        if is_new {
            let (position, needs) = (self.steps.len(), needs.to_vec());
            self.steps.insert(run, StepUse { position, needs });
        }
        is_new
    }
}

/// Whether a run has its result, or may still get it.
fn gives_result(run: &Run) -> bool {
    match &run.phase {
        RunPhase::Ended { outcome, .. } => *outcome == RunOutcome::Succeeded,
        _ => run.cancelled.is_none(),
    }
}

impl State {
    /// Pipelines and their steps.
    pub fn pipelines(&self) -> &Pipelines {
        &self.pipelines
    }

    /// A run that may ask for steps: it runs, and nobody has cancelled it.
    pub(super) fn driving(&self, id: RunId) -> Result<&Run, Refusal> {
        let run = self.runs.get(&id);
        let run = run.filter(|run| run.phase == RunPhase::Active && run.cancelled.is_none());
        run.ok_or_else(|| {
            Refusal::new(RefusalKind::Conflict, format!("{id} does not run any more"))
        })
    }

    /// The run that has computed this key or is computing it: the one that the pipeline has used before, else the newest.
    pub(super) fn computed(
        &self,
        pipeline: RunId,
        tenant: &TenantName,
        key: &str,
        newer_than: Option<RunId>,
    ) -> Option<RunId> {
        let runs = self.pipelines.by_key.get(key)?.iter().rev();
        let runs = runs.take_while(|id| Some(**id) > newer_than);
        let runs = runs.filter_map(|id| self.runs.get(id));
        let mut usable = runs.filter(|run| run.tenant == *tenant && gives_result(run));
        let own = self.pipelines.runs.get(&pipeline);
        let is_own = |run: &&Run| own.is_some_and(|own| own.steps.contains_key(&run.id));
        let found = usable.clone().find(is_own).or_else(|| usable.next());
        found.map(|run| run.id)
    }

    /// Cancels the steps of pipelines that have ended, and tells schedules of ended runs.
    pub(super) fn follow_pipelines(&mut self, events: &mut Vec<Event>) {
        if self.pipelines.is_empty() && self.schedules.is_empty() {
            return;
        }
        // Cancelled steps add events of their own.
        let mut next = 0;
        while let Some(event) = events.get(next) {
            next += 1;
            if let Event::RunEnded { run } = *event {
                self.tell_schedules_of_end(run);
                events.extend(self.cancel_steps(run));
            }
        }
    }

    fn cancel_steps(&mut self, ended: RunId) -> Vec<Event> {
        let Some(pipeline) = self.pipelines.runs.get(&ended) else {
            return Vec::new();
        };
        let live = pipeline.steps.keys().filter(|run| self.live.contains(run));
        let mut abandoned: Vec<RunId> = live.copied().collect();
        if !abandoned.is_empty() {
            for other in self
                .live
                .iter()
                .filter_map(|id| self.pipelines.runs.get(id))
            {
                abandoned.retain(|run| !other.steps.contains_key(run));
            }
        }
        let reason = format!("its pipeline {ended} has ended");
        let cancel = |run| self.cancel(run, LEADER, Some(reason.clone()));
        abandoned.into_iter().flat_map(cancel).flatten().collect()
    }

    /// I6: every live step has a live pipeline that waits for it, or has been told to stop.
    pub(super) fn steps_end_with_their_pipelines(&self, fresh: &Self) -> Vec<String> {
        let pipelines = self
            .live
            .iter()
            .filter_map(|id| self.pipelines.runs.get(id));
        let wanted: BTreeSet<&RunId> = pipelines.flat_map(|one| one.steps.keys()).collect();
        let steps = self
            .live
            .iter()
            .filter(|id| self.pipelines.steps.contains_key(id));
        let steps = steps.filter(|id| !wanted.contains(id) && gives_result(&self.runs[*id]));
        let mut wrong: Vec<String> = steps
            .map(|id| format!("{id} outlives its pipeline"))
            .collect();
        if fresh.pipelines != self.pipelines {
            wrong.push("steps are found by other keys than after a snapshot is read".to_owned());
        }
        wrong
    }
}
