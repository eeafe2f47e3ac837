//! The replay itself: submissions at their times, ends as long after a grant as they were, and plans in
//! between for as long as a plan changes something.

use super::History;
use super::calibration::{Calibration, EstimateSample};
use coordinator_core::arrays::Array;
use coordinator_core::commands::{self, Command};
use coordinator_core::dry_run::{Charge, PastRun};
use coordinator_core::runs::{EndKind, RunOutcome, RunPhase};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use coordinator_scheduler::forecast::{Durations, estimate};
use platform_spec::{
    ArrayId, ArrayRequest, Dependency, IndexRange, OutboxBody, RunId, Submission, TenantName,
    WorkloadSpec,
};
use std::collections::{BTreeMap, BTreeSet};

/// How long a run that is told to stop holds on to its devices. It is not recorded; most programs end
/// with the signal, and the agent waits half a minute at most.
const STOP_DELAY_US: u64 = 1_000_000;
/// Records that the books of the replay gather before they are summed.
const MAX_OUTBOX_RECORDS: usize = 4_096;
/// Estimates that are made in one replay: each plays two futures, and some hundreds tell a share
/// within a few per cent.
const MAX_ESTIMATES: usize = 300;

/// How far a replay has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    /// The time there.
    pub now_us: u64,
    /// Runs that have been submitted.
    pub submitted: usize,
}

/// What became of a history.
#[derive(Debug, Clone)]
pub struct ReplayResult {
    /// What became of each run of the history, in its order; absent: it was refused.
    pub runs: Vec<Option<PastRun>>,
    /// Why runs were refused, by their place in the history.
    pub rejected: BTreeMap<usize, String>,
    /// What each tenant held and was charged.
    pub charges: BTreeMap<TenantName, Charge>,
    /// How good the estimates of starts were; absent unless asked for.
    pub calibration: Option<Calibration>,
}

/// What is to happen, at one time in this order: what ends makes room for what comes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReplayEvent {
    /// A run's attempt ends, as it did.
    End { run: RunId, attempt: u32 },
    /// A run that was told to stop has.
    Stopped { run: RunId, attempt: u32 },
    /// Somebody stops the run of this place in the history.
    Cancel { run: usize },
    /// The run of this place, or the array that begins with it, is submitted. Those that held devices
    /// when the period began come before those that waited.
    Submit { is_queued: bool, run: usize },
}

struct Replay<'a> {
    history: &'a History,
    sim: DryRun,
    due: BTreeSet<(u64, ReplayEvent)>,
    /// Runs of the trial, by their place in the history, and the other way about.
    ids: Vec<Option<RunId>>,
    indexes: BTreeMap<RunId, usize>,
    by_old_id: BTreeMap<RunId, usize>,
    complete_arrays: BTreeMap<ArrayId, &'a Array>,
    new_arrays: BTreeMap<ArrayId, ArrayId>,
    rejected: BTreeMap<usize, String>,
    charges: BTreeMap<TenantName, Charge>,
    submitted: usize,
    estimates: Option<Vec<EstimateSample>>,
}

/// Plays a history on what it began with ([`State::frame`], changed as one likes). With `calibrates`,
/// starts are estimated on the way as they are for people, and scored.
pub fn replay(
    history: &History,
    initial_state: State,
    calibrate: bool,
    progress: &mut dyn FnMut(Progress),
) -> ReplayResult {
    let mut replay = Replay::new(history, initial_state, calibrate);
    replay.run(progress);
    replay.finish()
}

impl<'a> Replay<'a> {
    fn new(history: &'a History, initial_state: State, calibrate: bool) -> Self {
        let by_old_id: BTreeMap<RunId, usize> = history
            .runs
            .iter()
            .enumerate()
            .map(|(index, run)| (run.id, index))
            .collect();
        let is_complete = |array: &Array| {
            by_old_id.range(array.runs()).count() == array.size as usize
                && by_old_id
                    .get(&array.id.first_run())
                    .is_some_and(|index| history.runs[*index].submitted_us >= history.since_us)
        };
        let complete_arrays: BTreeMap<ArrayId, &Array> = history
            .arrays
            .iter()
            .filter(|array| is_complete(array))
            .map(|array| (array.id, array))
            .collect();
        let mut due = BTreeSet::new();
        for (index, run) in history.runs.iter().enumerate() {
            let is_later_element = run.array.is_some_and(|array| {
                complete_arrays.contains_key(&array) && array.first_run() != run.id
            });
            if !is_later_element {
                let is_queued = !was_running_at(run, history.since_us);
                let at_us = run.submitted_us.max(history.since_us);
                due.insert((
                    at_us,
                    ReplayEvent::Submit {
                        is_queued,
                        run: index,
                    },
                ));
            }
            if let Some(at_us) = cancelled_in_queue_us(run) {
                due.insert((at_us, ReplayEvent::Cancel { run: index }));
            }
        }
        Self {
            history,
            sim: DryRun::new(initial_state, history.since_us),
            due,
            ids: vec![None; history.runs.len()],
            indexes: BTreeMap::new(),
            by_old_id,
            complete_arrays,
            new_arrays: BTreeMap::new(),
            rejected: BTreeMap::new(),
            charges: BTreeMap::new(),
            submitted: 0,
            estimates: calibrate.then(Vec::new),
        }
    }

    fn run(&mut self, progress: &mut dyn FnMut(Progress)) {
        let mut replan_us = None;
        loop {
            let next_us = [
                self.due.first().map(|(at_us, _)| *at_us),
                replan_us,
                self.sim.state().next_due_us(),
            ]
            .into_iter()
            .flatten()
            .min()
            .map(|at_us| at_us.max(self.sim.now_us()));
            let Some(now_us) = next_us.filter(|at_us| *at_us < self.history.until_us) else {
                break;
            };
            self.sim.advance_to(now_us);
            if self
                .sim
                .state()
                .next_due_us()
                .is_some_and(|at_us| at_us <= now_us)
            {
                self.sim.apply(Command::Tick);
            }
            let mut arrivals = Vec::new();
            // Who waited when the period began is let in behind those that held devices then.
            let mut batch_is_queued = None;
            while let Some((at_us, event)) = self.due.first().copied()
                && at_us <= now_us
            {
                if let ReplayEvent::Submit { is_queued, .. } = event
                    && *batch_is_queued.get_or_insert(is_queued) != is_queued
                {
                    break;
                }
                self.due.pop_first();
                arrivals.extend(self.handle_event(event));
            }
            replan_us = self.plan_until_stable().filter(|at_us| *at_us > now_us);
            self.estimate(&arrivals);
            self.drain_outbox(MAX_OUTBOX_RECORDS);
            progress(Progress {
                now_us,
                submitted: self.submitted,
            });
        }
        self.sim.advance_to(self.history.until_us);
        self.drain_outbox(0);
    }

    /// Lets something happen; answers the runs that came by it.
    fn handle_event(&mut self, event: ReplayEvent) -> Vec<RunId> {
        match event {
            ReplayEvent::End { run, attempt } if self.is_active(run, attempt) => {
                self.end(run);
            }
            ReplayEvent::Stopped { run, attempt } if self.is_active(run, attempt) => {
                self.sim.end(run, &EndKind::Stopped);
            }
            ReplayEvent::Cancel { run } => {
                if let Some(id) = self.ids[run] {
                    self.sim.apply(Command::Cancel(commands::Cancel {
                        run: id,
                        reason: None,
                    }));
                    self.sim.end(id, &EndKind::Stopped);
                }
            }
            ReplayEvent::Submit { run, .. } => return self.submit(run),
            ReplayEvent::End { .. } | ReplayEvent::Stopped { .. } => {}
        }
        Vec::new()
    }

    fn is_active(&self, id: RunId, attempt: u32) -> bool {
        self.sim.state().runs().get(&id).is_some_and(|run| {
            run.phase == RunPhase::Active
                && run
                    .last_attempt()
                    .is_some_and(|last| last.number == attempt)
        })
    }

    /// Ends a run as it ended.
    fn end(&mut self, id: RunId) {
        let Some(index) = self.indexes.get(&id) else {
            return;
        };
        match self.history.runs[*index].end {
            Some((RunOutcome::Failed, _)) => self.sim.end(id, &EndKind::Exited { code: 1 }),
            Some((RunOutcome::Cancelled, _)) => {
                self.sim.apply(Command::Cancel(commands::Cancel {
                    run: id,
                    reason: None,
                }));
                self.sim.end(id, &EndKind::Stopped);
            }
            Some((RunOutcome::Succeeded, _)) | None => {
                self.sim.end(id, &EndKind::Exited { code: 0 });
            }
        }
    }

    fn submit(&mut self, index: usize) -> Vec<RunId> {
        let run = &self.history.runs[index];
        let spec = Box::new(self.spec(run));
        let (tenant, user) = (run.tenant.clone(), run.user.clone());
        let complete_array = run
            .array
            .and_then(|array| self.complete_arrays.get(&array).copied());
        let command = match complete_array {
            // Its priority is what it was admitted with, whoever may use which now.
            None => Command::Submit(commands::Submit {
                spec,
                tenant,
                user,
                role: None,
            }),
            Some(array) => Command::SubmitArray(commands::SubmitArray {
                spec,
                request: Box::new(ArrayRequest {
                    indexes: vec![IndexRange {
                        first: 0,
                        last: array.size.saturating_sub(1),
                        step: 1,
                    }],
                    most_alive: array.most_alive,
                    parameters: Vec::new(),
                }),
                tenant,
                user,
                role: None,
            }),
        };
        let events = self.sim.apply(command);
        let size = complete_array.map_or(1, |array| array.size as usize);
        self.submitted += size;
        let first = events.iter().find_map(|event| match event {
            Event::RunQueued { run, .. } | Event::RunHeld { run, .. } => Some(*run),
            Event::ArraySubmitted { array, .. } => Some(array.first_run()),
            _ => None,
        });
        let Some(first) = first else {
            let reason = events.iter().find_map(|event| match event {
                Event::Rejected { refusal: rejection } => Some(rejection.message.clone()),
                _ => None,
            });
            for element in index..index + size {
                self.rejected
                    .insert(element, reason.clone().unwrap_or_default());
            }
            return Vec::new();
        };
        if let Some(array) = complete_array {
            self.new_arrays.insert(array.id, ArrayId(first.0));
        }
        (0..size)
            .map(|nth| {
                let id = RunId(first.0 + nth as u64);
                // Elements have ids that follow, here and there.
                self.ids[index + nth] = Some(id);
                self.indexes.insert(id, index + nth);
                id
            })
            .collect()
    }

    /// What a run asked for, with the names of here for what it follows. What it followed that is not
    /// of this history has ended. Its failures are not played again: only its last attempt is.
    fn spec(&self, run: &PastRun) -> WorkloadSpec {
        let remap = |dependency: &Dependency| {
            let before = match dependency.before {
                Submission::Run(run) => Submission::Run(self.ids[*self.by_old_id.get(&run)?]?),
                Submission::Array(array) => Submission::Array(*self.new_arrays.get(&array)?),
            };
            Some(Dependency {
                before,
                condition: dependency.condition,
            })
        };
        WorkloadSpec {
            after: run.spec.after.iter().filter_map(remap).collect(),
            retries: 0,
            tenant: Some(run.tenant.clone()),
            ..run.spec.clone()
        }
    }

    /// Plans until a plan changes nothing; answers when to plan again if nothing happens until then.
    fn plan_until_stable(&mut self) -> Option<u64> {
        loop {
            let before = self.sim.state().index();
            let plan = self.sim.plan();
            let mut changed = false;
            for placement in &plan.placements {
                if self.is_active(placement.run, placement.attempt) {
                    changed = true;
                    self.sim.start(placement.run);
                    self.schedule_end(placement.run, placement.attempt);
                }
            }
            for preemption in &plan.preemptions {
                if self.is_stopping(preemption.run) {
                    changed = true;
                    let at_us = self.sim.now_us().saturating_add(STOP_DELAY_US);
                    let (run, attempt) = (preemption.run, preemption.attempt);
                    self.due
                        .insert((at_us, ReplayEvent::Stopped { run, attempt }));
                }
            }
            if plan.is_empty() || !changed || self.sim.state().index() == before {
                return plan.replan_at_us;
            }
        }
    }

    fn is_stopping(&self, id: RunId) -> bool {
        self.sim
            .state()
            .runs()
            .get(&id)
            .and_then(|run| run.last_attempt())
            .is_some_and(|attempt| attempt.stopping.is_some())
    }

    /// Notes when a run that was just placed ends.
    fn schedule_end(&mut self, id: RunId, attempt: u32) {
        let Some(index) = self.indexes.get(&id) else {
            return;
        };
        let duration_us = duration_us(&self.history.runs[*index], self.history.since_us, attempt);
        if let Some(duration_us) = duration_us {
            let at_us = self.sim.now_us().saturating_add(duration_us);
            self.due
                .insert((at_us, ReplayEvent::End { run: id, attempt }));
        }
    }

    /// Estimates the starts of some of those that came and wait.
    fn estimate(&mut self, arrivals: &[RunId]) {
        let Some(estimates) = &mut self.estimates else {
            return;
        };
        let stride = self.history.runs.len().div_ceil(MAX_ESTIMATES).max(1);
        let now_us = self.sim.now_us();
        for id in arrivals {
            let state = self.sim.state();
            let is_queued = state
                .runs()
                .get(id)
                .is_some_and(|run| run.phase == RunPhase::Queued && !state.is_held(run));
            let is_chosen = self
                .indexes
                .get(id)
                .is_some_and(|index| index % stride == 0);
            if is_queued && is_chosen {
                let estimate = estimate(state.live_copy(), &Durations::of(state), *id, now_us);
                estimates.push(EstimateSample {
                    run: *id,
                    at_us: now_us,
                    estimate,
                });
            }
        }
    }

    /// Sums what the books of the trial have gathered, once it is more than `most`.
    fn drain_outbox(&mut self, threshold: usize) {
        let state = self.sim.state();
        if state.outbox().len() <= threshold {
            return;
        }
        for record in state.outbox() {
            if let OutboxBody::Ledger(row) = &record.body {
                self.charges.entry(row.tenant.clone()).or_default().add(
                    row,
                    self.history.since_us,
                    self.history.until_us,
                );
            }
        }
        let through = state.outbox_sequence();
        self.sim
            .apply(Command::AcknowledgeOutbox(commands::AcknowledgeOutbox {
                through,
            }));
    }

    fn finish(mut self) -> ReplayResult {
        let until_us = self.history.until_us;
        for row in self.sim.state().open_ledger_rows(until_us) {
            self.charges.entry(row.tenant.clone()).or_default().add(
                &row,
                self.history.since_us,
                until_us,
            );
        }
        let state = self.sim.state();
        let calibration = self
            .estimates
            .as_deref()
            .map(|scored| Calibration::from_samples(scored, state, until_us));
        ReplayResult {
            runs: self
                .ids
                .iter()
                .map(|id| Some(PastRun::of(state.runs().get(&(*id)?)?)))
                .collect(),
            rejected: self.rejected,
            charges: self.charges,
            calibration,
        }
    }
}

/// Whether a run held devices when the period began.
fn was_running_at(run: &PastRun, since_us: u64) -> bool {
    run.attempts.iter().any(|attempt| {
        attempt.placed_us < since_us && attempt.ended_us.is_none_or(|ended_us| ended_us >= since_us)
    })
}

/// When a run was cancelled that never held devices, unless a deadline did it, which does it again.
fn cancelled_in_queue_us(run: &PastRun) -> Option<u64> {
    let (RunOutcome::Cancelled, at_us) = run.end.as_ref()? else {
        return None;
    };
    let deadline_us = run.spec.start_deadline_ms.map(|wait_ms| {
        run.submitted_us
            .saturating_add(wait_ms.saturating_mul(1_000))
    });
    let by_deadline = deadline_us.is_some_and(|deadline_us| deadline_us <= *at_us);
    (run.attempts.is_empty() && !by_deadline).then_some(*at_us)
}

/// How long a run holds devices: as long as its last attempt did, what lies before the period not
/// counted, and in full again after it was stopped, for what it had saved by then is not known. One
/// that never started takes as long as it might. `None`: to the end of the period.
fn duration_us(run: &PastRun, since_us: u64, attempt: u32) -> Option<u64> {
    let Some(last) = run.attempts.last() else {
        return run
            .spec
            .time_limit_ms
            .map(|limit_ms| limit_ms.saturating_mul(1_000));
    };
    let start_us = if attempt == 1 {
        // Its first devices here are those that it held when the period began.
        last.placed_us.max(since_us)
    } else {
        last.placed_us
    };
    let (_, at_us) = run.end.as_ref()?;
    Some(last.ended_us.unwrap_or(*at_us).saturating_sub(start_us))
}
