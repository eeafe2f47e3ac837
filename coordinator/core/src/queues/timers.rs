//! Timers for retry backoff and start deadlines.
//!
//! Held runs stay outside the queues, so they cost the scheduler nothing. Every log entry advances time and releases
//! expired holds. The leader proposes `Command::Tick` if a timer is due and the log is idle.

use super::index::Timers;
use crate::runs::{Run, RunPhase};
use crate::state::{Event, State};
use platform_spec::{RunId, Submission};
use std::collections::BTreeSet;

fn take_due(timers: &mut BTreeSet<(u64, RunId)>, now_us: u64) -> Option<RunId> {
    let first = *timers.first().filter(|(at_us, _)| *at_us <= now_us)?;
    timers.remove(&first);
    Some(first.1)
}

impl State {
    pub fn next_due_us(&self) -> Option<u64> {
        let timers = [
            self.derived.timers.next_us(),
            self.next_job_timer_us(),
            self.next_reservation_timer_us(),
        ];
        timers.into_iter().flatten().min()
    }

    /// Returns the earliest time at which a held run, such as a run in retry backoff, may enter the queue.
    pub fn next_release_us(&self) -> Option<u64> {
        self.derived.timers.held.first().map(|(at_us, _)| *at_us)
    }

    /// Whether a waiting run is kept from the scheduler by a person's hold, until its data is fetched, or until a future
    /// time, as during retry backoff.
    pub fn is_held(&self, run: &Run) -> bool {
        match run.phase {
            RunPhase::Held => run.hold.is_some(),
            RunPhase::Queued => {
                run.prefetch.is_some() || run.held_until_us.is_some_and(|at| at > self.time_us)
            }
            RunPhase::Active | RunPhase::Ended { .. } => false,
        }
    }

    /// Returns the number of runs that are kept out of the queue until a set time.
    pub fn held_count(&self) -> usize {
        self.derived.timers.held.len()
    }

    pub(crate) fn held_runs(&self) -> impl Iterator<Item = &Run> {
        let held = self.derived.timers.held.iter();
        held.filter_map(|(_, id)| self.runs.get(id))
    }

    /// Adds a run to the scheduler's queues, unless it must wait for its data or until a later time.
    pub(crate) fn enqueue(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        if run.spec.has_first_call() {
            self.derived.first_calls.insert(id);
        }
        match run.held_until_us.filter(|at_us| *at_us > self.time_us) {
            _ if run.prefetch.is_some() => {
                self.derived.awaiting_data.insert(id);
            }
            Some(at_us) => {
                self.derived.timers.held.insert((at_us, id));
            }
            None => self.update_queue_position(id),
        }
        self.arm_start_deadline(id);
    }

    /// Changes the time until which a queued run is kept from the scheduler.
    pub(crate) fn set_hold(&mut self, id: RunId, until_us: Option<u64>) {
        self.dequeue(id);
        if let Some(run) = self.runs.get_mut(&id) {
            run.held_until_us = until_us;
        }
        self.enqueue(id);
    }

    pub(crate) fn arm_start_deadline(&mut self, id: RunId) {
        if let Some(at_us) = self.runs.get(&id).and_then(Run::start_by_us) {
            self.derived.timers.start_by.insert((at_us, id));
        }
    }

    /// Removes a run from the queues and timers. Call before changing any field that they are keyed by.
    pub(crate) fn dequeue(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id) else {
            return;
        };
        if let Some(at_us) = run.held_until_us {
            self.derived.timers.held.remove(&(at_us, id));
        }
        if let Some(at_us) = run.start_by_us() {
            self.derived.timers.start_by.remove(&(at_us, id));
        }
        self.derived.queues.remove(run);
        self.derived.preemptors.remove(&id);
        self.derived.first_calls.remove(&id);
        self.derived.awaiting_data.remove(&id);
    }

    /// Queues the runs whose delay, such as a retry backoff, has passed. Called whenever time advances.
    pub(crate) fn release_held(&mut self) {
        while let Some(id) = take_due(&mut self.derived.timers.held, self.time_us) {
            self.update_queue_position(id);
        }
    }

    /// Cancels the runs that missed their start deadline.
    pub(super) fn expire_start_deadlines(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(id) = take_due(&mut self.derived.timers.start_by, self.time_us) {
            let Some(run) = self.runs.get(&id) else {
                continue;
            };
            let spec = run.spec.clone();
            let cancellation = run.missed_start_deadline();
            self.cancel_waiting(id, cancellation);
            self.unregister_dependent(Submission::Run(id), &spec);
            events.push(Event::RunEnded { run: id });
            events.extend(self.on_run_ended(id));
        }
        events
    }

    pub(crate) fn clear_timers(&mut self) {
        self.derived.timers = Timers::default();
    }
}
