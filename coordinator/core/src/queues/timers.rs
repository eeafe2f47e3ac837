//! What comes due by the passing of time alone: runs that wait before they are tried again, and runs
//! that had to start by now.
//!
//! Held outside of the lines that a plan looks along, in order of time, so that a run which waits for
//! a moment costs a plan nothing. Time enters by the log: whatever entry brings it lets go of runs
//! whose wait is over, and the leader sends `Command::Tick` when something is due and
//! nothing else happens.

use super::index::Timers;
use crate::runs::{Cancellation, Run, RunPhase};
use crate::state::{Event, State};
use platform_spec::{RunId, Submission};
use std::collections::BTreeSet;

/// Who ends a run that did not start in time.
const DEADLINE_ACTOR: &str = "its start deadline";

/// By when a run has to have started; `None` when it has no deadline, or has started already.
fn start_by_us(run: &Run) -> Option<u64> {
    let deadline_ms = run.spec.start_deadline_ms?;
    let has_started = run
        .attempts
        .iter()
        .any(|attempt| attempt.started_us.is_some());
    (!has_started).then(|| {
        run.submitted_us
            .saturating_add(deadline_ms.saturating_mul(1000))
    })
}

fn take_due(timers: &mut BTreeSet<(u64, RunId)>, now_us: u64) -> Option<RunId> {
    let first = *timers.first().filter(|(at_us, _)| *at_us <= now_us)?;
    timers.remove(&first);
    Some(first.1)
}

impl State {
    /// When something happens by the passing of time alone, if anything does.
    pub fn next_due_us(&self) -> Option<u64> {
        self.derived.timers.next_us()
    }

    /// When the first of the runs that are held may be placed again.
    pub fn next_release_us(&self) -> Option<u64> {
        self.derived.timers.held.first().map(|(at_us, _)| *at_us)
    }

    /// Whether a waiting run is held: not to be placed before its time.
    pub fn is_held(&self, run: &Run) -> bool {
        run.phase == RunPhase::Queued && run.held_until_us.is_some_and(|at| at > self.time_us)
    }

    /// How many runs are held.
    pub fn held_count(&self) -> usize {
        self.derived.timers.held.len()
    }

    /// The runs that are held.
    pub(crate) fn held_runs(&self) -> impl Iterator<Item = &Run> {
        let held = self.derived.timers.held.iter();
        held.filter_map(|(_, id)| self.runs.get(id))
    }

    /// A run begins to wait: in its line, or for its time.
    pub(crate) fn enqueue(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        match run.held_until_us.filter(|at_us| *at_us > self.time_us) {
            Some(at_us) => {
                self.derived.timers.held.insert((at_us, id));
            }
            None => self.update_queue_position(id),
        }
        self.arm_start_deadline(id);
    }

    /// A run waits, in whatever way, and may have to start by some time.
    pub(crate) fn arm_start_deadline(&mut self, id: RunId) {
        if let Some(at_us) = self.runs.get(&id).and_then(start_by_us) {
            self.derived.timers.start_by.insert((at_us, id));
        }
    }

    /// A run waits no longer. To be called before anything of it changes that says where it waits.
    pub(crate) fn dequeue(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        if let Some(at_us) = run.held_until_us {
            self.derived.timers.held.remove(&(at_us, id));
        }
        if let Some(at_us) = start_by_us(run) {
            self.derived.timers.start_by.remove(&(at_us, id));
        }
        self.derived.queues.remove(run);
        self.derived.preemptors.remove(&id);
    }

    /// Runs whose wait is over stand in their lines again. Called whenever time has moved.
    pub(crate) fn release_held(&mut self) {
        while let Some(id) = take_due(&mut self.derived.timers.held, self.time_us) {
            self.update_queue_position(id);
        }
    }

    /// Time has passed: ends the runs that had to start by now.
    pub(super) fn expire_start_deadlines(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(id) = take_due(&mut self.derived.timers.start_by, self.time_us) {
            let Some(run) = self.runs.get(&id) else {
                continue;
            };
            let spec = run.spec.clone();
            let cancellation = Cancellation {
                by: DEADLINE_ACTOR.to_owned(),
                reason: Some(format!(
                    "it did not start within {} s of its submission",
                    spec.start_deadline_ms.unwrap_or(0).div_ceil(1000)
                )),
            };
            self.cancel_waiting(id, cancellation);
            self.unregister_dependent(Submission::Run(id), &spec);
            events.push(Event::RunEnded { run: id });
            events.extend(self.on_run_ended(id));
        }
        events
    }

    /// The timers as they follow from the runs.
    pub(crate) fn clear_timers(&mut self) {
        self.derived.timers = Timers::default();
    }
}
