//! Discrete-event replay: submits runs at their recorded times and ends them after their recorded durations. After each
//! event, the planner runs until nothing changes.

use super::History;
use super::calibration::{Calibration, EstimateSample};
use coordinator_core::arrays::Array;
use coordinator_core::commands::{self, Command};
use coordinator_core::dry_run::{Charge, PastRun};
use coordinator_core::runs::{EndKind, Run, RunOutcome, RunPhase};
use coordinator_core::state::{Event, State};
use coordinator_scheduler::DryRun;
use coordinator_scheduler::forecast::{Durations, estimate};
use platform_spec::{
    ArrayId, ArrayRequest, Dependency, IndexRange, OutboxBody, RunId, Submission, TenantName,
    WorkloadSpec,
};
use std::collections::{BTreeMap, BTreeSet};

/// Assumed time for a preempted run to release its devices. The real time is not recorded: most programs exit on the
/// signal, and the agent waits at most 30 s.
const STOP_DELAY_US: u64 = 1_000_000;
const MAX_OUTBOX_RECORDS: usize = 4_096;
/// Maximum start estimates per replay. Each costs two simulations, and a few hundred suffice to measure accuracy.
const MAX_ESTIMATES: usize = 300;

/// What a replay assumes, in the words of its report.
pub const ASSUMPTIONS: [&str; 5] = [
    "Today's nodes are ready for the whole period, and no budgets or advance reservations apply.",
    "Runs that are on hold and never started are left out. Other holds are ignored.",
    "Each run takes as long as its last attempt, on any GPU.",
    "A preempted run starts over, and only runs with --allow-restart are time-sliced.",
    "In the row with checkpoints, every run resumes where it was stopped, at no cost.",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Progress {
    pub now_us: u64,
    pub submitted: usize,
}

#[derive(Debug, Clone)]
pub struct ReplayResult {
    /// Simulated runs in history order; `None` for a rejected run.
    pub runs: Vec<Option<PastRun>>,
    /// Why each rejected run was rejected, keyed by its index in `History::runs`.
    pub rejected: BTreeMap<usize, String>,
    /// GPU usage and cost per tenant.
    pub charges: BTreeMap<TenantName, Charge>,
    /// Accuracy of start estimates, if requested.
    pub calibration: Option<Calibration>,
}

/// A scheduled event. Simultaneous events run in variant order, so GPUs are freed before new runs arrive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReplayEvent {
    /// An attempt ends with its recorded outcome.
    End { run: RunId, attempt: u32 },
    /// A preempted attempt exits.
    Stopped { run: RunId, attempt: u32 },
    /// The run at this index of `History::runs` is cancelled.
    Cancel { run: usize },
    /// Submits the run at this history index, or its whole array if the run is the first element. Runs that were
    /// running at the start of the period sort before queued runs.
    Submit { is_queued: bool, run: usize },
}

struct Replay<'a> {
    history: &'a History,
    sim: DryRun,
    due: BTreeSet<(u64, ReplayEvent)>,
    /// Each run's id in the simulation, in the order of `History::runs`. `indexes` is the inverse.
    ids: Vec<Option<RunId>>,
    indexes: BTreeMap<RunId, usize>,
    by_old_id: BTreeMap<RunId, usize>,
    complete_arrays: BTreeMap<ArrayId, &'a Array>,
    new_arrays: BTreeMap<ArrayId, ArrayId>,
    rejected: BTreeMap<usize, String>,
    charges: BTreeMap<TenantName, Charge>,
    submitted: usize,
    estimates: Option<Vec<EstimateSample>>,
    assumes_checkpoints: bool,
}

/// Replays a history from `initial_state`. With `calibrate`, also computes and scores start estimates.
pub fn replay(
    history: &History,
    initial_state: State,
    calibrate: bool,
    progress: &mut dyn FnMut(Progress),
) -> ReplayResult {
    let mut replay = Replay::new(history, initial_state, calibrate);
    replay.run(&mut |step| {
        progress(step);
        true
    });
    replay.finish()
}

/// Like [`replay`], but runs may be time-sliced, and resume where they were stopped.
pub(super) fn replay_with_checkpoints(
    history: &History,
    initial_state: State,
    progress: &mut dyn FnMut(Progress),
) -> ReplayResult {
    let mut replay = Replay::new(history, initial_state, false);
    replay.assumes_checkpoints = true;
    replay.run(&mut |step| {
        progress(step);
        true
    });
    replay.finish()
}

/// Like [`replay`], but gives up as soon as `proceed` returns false.
pub fn replay_while(
    history: &History,
    initial_state: State,
    proceed: &mut dyn FnMut(Progress) -> bool,
) -> Option<ReplayResult> {
    let mut replay = Replay::new(history, initial_state, false);
    replay.run(proceed).then(|| replay.finish())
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
            assumes_checkpoints: false,
        }
    }

    /// Returns whether the replay reached the end of the period.
    fn run(&mut self, proceed: &mut dyn FnMut(Progress) -> bool) -> bool {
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
            // Place the runs that were running at the start of the period before submitting the queued ones.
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
            let submitted = self.submitted;
            if !proceed(Progress { now_us, submitted }) {
                return false;
            }
        }
        self.sim.advance_to(self.history.until_us);
        self.drain_outbox(0);
        true
    }

    /// Handles an event and returns the runs that it submitted.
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
            // Pass no role, so that current priority permissions do not reject the recorded priority.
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
                    objective: None,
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
                // Array elements have consecutive ids in both the history and the replay.
                self.ids[index + nth] = Some(id);
                self.indexes.insert(id, index + nth);
                id
            })
            .collect()
    }

    /// Returns a run's spec with dependencies mapped to simulated ids. Dependencies outside the history have ended and
    /// are dropped. Retries are disabled, because only the last attempt is replayed.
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

        let mut spec = run.spec.clone();
        let is_batch = spec.serving.is_none() && spec.launch.workspace.is_none();
        // The HTTP API omits `serving`, so a service's replica arrives as a batch run, which may not have a port.
        let is_service = is_batch && spec.launch.http.is_some();
        if is_service {
            spec.launch.http = None;
        } else if is_batch && spec.preemptible && self.assumes_checkpoints {
            spec.launch.allow_restart = true;
        }

        WorkloadSpec {
            after: run.spec.after.iter().filter_map(remap).collect(),
            retries: 0,
            tenant: Some(run.tenant.clone()),
            ..spec
        }
    }

    /// Plans until nothing changes, and returns the next replan time.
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

    fn schedule_end(&mut self, id: RunId, attempt: u32) {
        let Some(index) = self.indexes.get(&id) else {
            return;
        };
        let recorded = &self.history.runs[*index];
        let duration_us = if self.assumes_checkpoints {
            let done_us = self.sim.state().runs().get(&id).map_or(0, Run::held_us);
            duration_us(recorded, self.history.since_us, 1)
                .map(|total_us| total_us.saturating_sub(done_us))
        } else {
            duration_us(recorded, self.history.since_us, attempt)
        };
        if let Some(duration_us) = duration_us {
            let at_us = self.sim.now_us().saturating_add(duration_us);
            self.due
                .insert((at_us, ReplayEvent::End { run: id, attempt }));
        }
    }

    /// Estimates start times for a sample of the newly queued runs.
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

    /// If more than `threshold` records await export, adds the ledger rows among them to the tenants' charges.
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

fn was_running_at(run: &PastRun, since_us: u64) -> bool {
    run.attempts.iter().any(|attempt| {
        attempt.placed_us < since_us && attempt.ended_us.is_none_or(|ended_us| ended_us >= since_us)
    })
}

/// Returns when a run was cancelled in the queue. Ignores missed start deadlines: the replay enforces them itself.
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

/// Returns how long a simulated attempt lasts: as long as the last recorded attempt, excluding time before the period.
/// A preempted run starts over, because its checkpoints are unknown. A run that never started lasts for its time limit.
/// `None` means that the attempt lasts to the end of the period.
fn duration_us(run: &PastRun, since_us: u64, attempt: u32) -> Option<u64> {
    let Some(last) = run.attempts.last() else {
        return run
            .spec
            .time_limit_ms
            .map(|limit_ms| limit_ms.saturating_mul(1_000));
    };
    let start_us = if attempt == 1 {
        // The first simulated attempt continues the one that was running at the start of the period.
        last.placed_us.max(since_us)
    } else {
        last.placed_us
    };
    let (_, at_us) = run.end.as_ref()?;
    Some(last.ended_us.unwrap_or(*at_us).saturating_sub(start_us))
}
