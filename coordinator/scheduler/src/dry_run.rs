//! Runs real commands and plans on a copy of the state with a simulated clock. The caller decides when runs end. Used
//! for change previews, start estimates and trace replay.

use crate::plan::Plan;
use crate::planner::Planner;
use coordinator_core::commands::{self, Command, Entry, RankReport};
use coordinator_core::runs::{EndKind, RankEnd};
use coordinator_core::state::{Event, State};
use platform_spec::{NodeName, RankKey, RankPhase, RunId, WorkloadSpec};

/// A copy of the state, preferably a [`State::live_copy`], with a simulated clock.
pub struct DryRun {
    state: State,
    planner: Planner,
    now_us: u64,
}

impl Clone for DryRun {
    /// The clone gets an empty planner cache, because its state will diverge from the original's.
    fn clone(&self) -> Self {
        Self::new(self.state.clone(), self.now_us)
    }
}

impl DryRun {
    /// Starts the clock at `now_us`, or at the state's time if that is later.
    pub fn new(state: State, now_us: u64) -> Self {
        let now_us = now_us.max(state.time_us());
        Self {
            state: state.without_host_clusters(),
            planner: Planner::default(),
            now_us,
        }
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    pub fn into_parts(self) -> (State, u64) {
        (self.state, self.now_us)
    }

    /// Advances the clock. Earlier times are ignored.
    pub fn advance_to(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
    }

    pub fn apply(&mut self, command: Command) -> Vec<Event> {
        let entry = Entry {
            stamp_us: self.now_us,
            actor: "trial".to_owned(),
            idempotency_key: None,
            command,
        };
        let events = self.state.apply(self.state.index() + 1, &entry);
        for event in &events {
            // No agent fetches here, so a simulated submission would wait forever.
            if let Event::RunQueued { run, .. } = event {
                self.state.skip_prefetch(*run);
            }
        }
        events
    }

    /// Replaces the spec of a waiting run without changing its queue position.
    pub fn with_spec(self, run: RunId, spec: WorkloadSpec) -> Self {
        Self {
            state: self.state.with_run_spec(run, spec),
            ..self
        }
    }

    /// Overrides the predicted duration of a newly submitted run, for traces that include predictions.
    pub fn set_prediction(&mut self, run: RunId, duration_ms: u64) {
        self.state.set_prediction(run, duration_ms);
    }

    /// Starts and ends the advance reservations that are due. The runs in their way exit at once.
    pub fn fire_reservation_timers(&mut self) {
        if self
            .state
            .next_reservation_timer_us()
            .is_none_or(|at_us| at_us > self.now_us)
        {
            return;
        }
        for event in self.apply(Command::Tick) {
            if let Event::RunStopping { run } = event {
                self.end(run, &EndKind::Stopped);
            }
        }
    }

    /// Computes a plan at `at_us` without applying it.
    pub fn propose(&mut self, at_us: u64) -> Plan {
        self.planner.plan(&self.state, at_us)
    }

    /// Computes a plan and applies only its placements.
    pub fn place(&mut self) -> Plan {
        let plan = self.propose(self.now_us);
        if !plan.placements.is_empty() {
            self.apply(Command::Place(commands::Place {
                placements: plan.placements.clone(),
            }));
        }
        plan
    }

    /// Computes and applies a plan. Preempted runs keep their devices until [`Self::end`] is called.
    pub fn plan(&mut self) -> Plan {
        let plan = self.place();
        if !plan.preemptions.is_empty() {
            self.apply(Command::Preempt(commands::Preempt {
                preemptions: plan.preemptions.clone(),
            }));
        }
        plan
    }

    /// Reports every rank of the run's last attempt as running.
    pub fn start(&mut self, run: RunId) {
        self.report(run, RankPhase::Running, None);
    }

    /// Reports every rank of the run's last attempt as ended with `kind`.
    pub fn end(&mut self, run: RunId, kind: &EndKind) {
        self.report(run, RankPhase::Ended, Some(kind));
    }

    fn report(&mut self, run: RunId, phase: RankPhase, end: Option<&EndKind>) {
        let Some(attempt) = self
            .state
            .runs()
            .get(&run)
            .and_then(|run| run.last_attempt())
        else {
            return;
        };
        let reports: Vec<(NodeName, RankReport)> = (0_u32..)
            .zip(&attempt.members)
            .map(|(member, at)| {
                let report = RankReport {
                    key: RankKey {
                        run,
                        attempt: attempt.number,
                        member,
                    },
                    epoch: attempt.epoch,
                    phase,
                    detail: None,
                    end: end.map(|kind| RankEnd {
                        kind: kind.clone(),
                        message: String::new(),
                    }),
                    enforcement: None,
                    checkpointed_us: None,
                    endpoint: None,
                    held_us: None,
                };
                (at.node.clone(), report)
            })
            .collect();
        for (node, report) in reports {
            self.apply(Command::Report(commands::Report {
                node,
                members: vec![report],
            }));
        }
    }
}
