//! State machine of one rank: preparing, starting, running, ended.

use crate::action::Action;
use crate::model::{
    Assignment, End, Exit, Intent, Now, Observation, RankReport, Signal, StopCause,
};
use core::time::Duration;
use platform_spec::RankPhase;

/// Time between SIGKILLs to a rank. Uninterruptible sleep can delay one, and a broken launcher connection lose it.
const KILL_RETRY_INTERVAL_US: u64 = 5_000_000;
/// A process still alive this long after SIGKILL may be stuck in the kernel. Even freeing 1 TB takes less time.
pub const HANG_TIMEOUT: Duration = Duration::from_secs(120);
/// Limits how often checkpoints are reported, so that they do not flood the coordinator's log.
const MIN_CHECKPOINT_REPORT_INTERVAL_US: u64 = 30_000_000;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Phase {
    /// Waiting for the runtime to finish preparation.
    Preparing {
        detail: Option<String>,
    },
    /// The start was requested, so a process may already exist.
    Starting,
    Running {
        since_us: u64,
    },
    Ended {
        end: End,
        message: String,
    },
}

#[derive(Debug, Clone)]
struct StopState {
    cause: StopCause,
    terminate_at_us: u64,
    kill_at_us: u64,
    /// Wall-clock time of the warning signal that precedes SIGTERM.
    warned_us: Option<u64>,
    /// Whether SIGTERM or SIGKILL was sent. False while the rank is still starting.
    signaled: bool,
    /// When SIGKILL was first sent.
    killed_us: Option<u64>,
}

impl StopState {
    fn new(cause: StopCause, grace_us: u64, now: Now) -> Self {
        let terminate_at_us = cause.terminate_at_us(now);
        Self {
            cause,
            terminate_at_us,
            kill_at_us: terminate_at_us.saturating_add(grace_us),
            warned_us: None,
            signaled: false,
            killed_us: None,
        }
    }
}

#[derive(Debug, Clone)]
pub(crate) struct Rank {
    pub(crate) assignment: Assignment,
    phase: Phase,
    stopping: Option<StopState>,
    /// Whether the rank must exit before the lease expires, even if that shortens its grace period.
    fenced: bool,
    /// Whether the time limit warning was sent or is no longer needed.
    warned: bool,
    at_us: u64,
    /// Time from receiving the assignment until the rank ended.
    held_us: Option<u64>,
    checkpointed_us: Option<u64>,
    /// Time of the last checkpoint that triggered a report.
    checkpoint_reported_us: Option<u64>,
    /// Serving endpoint from the latest readiness probe. Empty if not ready.
    endpoint: String,
    /// Why the readiness probe fails. Empty if it succeeds or the reason is not reported.
    pub(crate) unready_reason: String,
    /// Whether the coordinator no longer needs the rank, so that the agent removes it once it ends.
    pub(crate) retire: bool,
    /// Set if the rank had not started when the agent restarted. It waits until its assignment is sent again.
    pub(crate) dormant: bool,
    /// Whether [`Action::Ended`] was emitted.
    pub(crate) end_emitted: bool,
    pub(crate) wake_us: Option<u64>,
}

impl Rank {
    pub(crate) fn new(assignment: Assignment, now: Now) -> Self {
        Self {
            assignment,
            phase: Phase::Preparing { detail: None },
            stopping: None,
            fenced: false,
            warned: false,
            at_us: now.wall_us,
            held_us: None,
            checkpointed_us: None,
            checkpoint_reported_us: None,
            endpoint: String::new(),
            unready_reason: String::new(),
            retire: false,
            dormant: false,
            end_emitted: false,
            wake_us: None,
        }
    }

    pub(crate) fn ended(&self) -> bool {
        matches!(self.phase, Phase::Ended { .. })
    }

    pub(crate) fn kill_at_us(&self) -> Option<u64> {
        self.stopping.as_ref().map(|stopping| stopping.kill_at_us)
    }

    pub(crate) fn may_be_alive(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Running { .. })
    }

    pub(crate) fn report(&self) -> RankReport {
        let mut report = RankReport {
            key: self.assignment.key,
            epoch: self.assignment.epoch,
            state: RankPhase::Assigned,
            detail: String::new(),
            end: None,
            message: String::new(),
            at_us: self.at_us,
            checkpointed_us: self.checkpointed_us,
            endpoint: self.open_endpoint().to_owned(),
            held_us: self.held_us,
        };
        match &self.phase {
            Phase::Preparing { detail: None } => {}
            Phase::Preparing {
                detail: Some(detail),
            } => {
                report.state = RankPhase::Preparing;
                report.detail.clone_from(detail);
            }
            Phase::Starting => {
                report.state = RankPhase::Preparing;
                report.detail = "starting".to_owned();
            }
            Phase::Running { .. } => {
                report.state = RankPhase::Running;
                report.detail.clone_from(&self.unready_reason);
            }
            Phase::Ended { end, message } => {
                report.state = RankPhase::Ended;
                report.end = Some(end.clone());
                report.message.clone_from(message);
            }
        }
        report
    }

    /// Records a checkpoint and returns whether to report it now. Every report includes the latest checkpoint.
    pub(crate) fn record_checkpoint(&mut self, at_us: u64, now: Now) -> bool {
        // Clamp timestamps from the future.
        let at_us = at_us.min(now.wall_us);
        self.checkpointed_us = self.checkpointed_us.max(Some(at_us));
        if let Some(stopping) = &mut self.stopping
            && stopping.warned_us.is_some_and(|warned| warned <= at_us)
        {
            // The workload has saved its checkpoint, so send SIGTERM now: the preempting run is waiting.
            stopping.terminate_at_us = now.boottime_us;
            let grace_us = self.assignment.grace_ms.saturating_mul(1000);
            let kill_at_us = now.boottime_us.saturating_add(grace_us);
            stopping.kill_at_us = stopping.kill_at_us.min(kill_at_us);
        }
        let is_due = self.checkpoint_reported_us.is_none_or(|reported_us| {
            at_us >= reported_us.saturating_add(MIN_CHECKPOINT_REPORT_INTERVAL_US)
        });
        if is_due && !self.ended() {
            self.checkpoint_reported_us = Some(at_us);
        }
        is_due && !self.ended()
    }

    /// Returns the rank's serving endpoint. Empty once a stop has begun, even if readiness probes still succeed.
    fn open_endpoint(&self) -> &str {
        match (&self.phase, &self.stopping) {
            (Phase::Running { .. }, None) => &self.endpoint,
            _ => "",
        }
    }

    /// Sets the serving endpoint (empty if not ready). Returns whether the report changed.
    pub(crate) fn set_endpoint(&mut self, endpoint: String) -> bool {
        let before = self.open_endpoint().to_owned();
        self.endpoint = endpoint;
        self.open_endpoint() != before
    }

    /// Applies the state that the runtime found after an agent restart. `cause` is set if a stop had begun.
    pub(crate) fn adopt(
        &mut self,
        observation: Option<Observation>,
        cause: Option<StopCause>,
        now: Now,
        actions: &mut Vec<Action>,
    ) {
        match (observation, cause) {
            // The rank never started and may have been cancelled since, so wait for the coordinator.
            (None, None) => self.dormant = true,
            (None, Some(cause)) => self.end(cause.end(), cause.message(), now),
            (Some(observation), cause) => {
                self.phase = Phase::Starting;
                let grace_us = self.assignment.grace_ms.saturating_mul(1000);
                self.stopping = cause.map(|cause| StopState::new(cause, grace_us, now));
                self.observe(observation, now, actions);
            }
        }
    }

    /// Applies a state change seen by the runtime. Returns whether the rank's report to the coordinator changed.
    pub(crate) fn observe(
        &mut self,
        observation: Observation,
        now: Now,
        actions: &mut Vec<Action>,
    ) -> bool {
        let key = self.assignment.key;
        match (observation, &mut self.phase) {
            (Observation::Progress { detail: new }, Phase::Preparing { detail })
                if !self.dormant =>
            {
                *detail = Some(new);
                self.at_us = now.wall_us;
                true
            }
            (Observation::Prepared, Phase::Preparing { .. }) if !self.dormant => {
                self.phase = Phase::Starting;
                actions.push(Action::Start(key));
                // Do not report this state, because the "running" report follows immediately.
                false
            }
            (Observation::Declined { message }, Phase::Preparing { .. } | Phase::Starting) => {
                match self.stopping.take() {
                    Some(stopping) => {
                        self.end(stopping.cause.end(), stopping.cause.message(), now);
                    }
                    // The coordinator requeues a run after a stop that it did not request, a limited number of times.
                    None => self.end(End::Stopped, message, now),
                }
                true
            }
            (
                Observation::LaunchFailed {
                    message,
                    node_fault,
                },
                Phase::Preparing { .. } | Phase::Starting,
            ) => {
                match self.stopping.take() {
                    Some(stopping) => {
                        self.end(stopping.cause.end(), stopping.cause.message(), now);
                    }
                    None => self.end(End::LaunchFailed { node_fault }, message, now),
                }
                true
            }
            (
                Observation::Running {
                    started_boottime_us,
                    at_us,
                },
                Phase::Starting,
            ) => {
                self.phase = Phase::Running {
                    since_us: started_boottime_us,
                };
                self.at_us = at_us;
                self.signal_when_due(now, actions);
                true
            }
            (Observation::Ended { exit, at }, Phase::Starting | Phase::Running { .. }) => {
                self.apply_exit(exit, at);
                true
            }
            // Ignore stale observations.
            _ => false,
        }
    }

    fn apply_exit(&mut self, exit: Exit, at: Now) {
        // If the rank was being stopped, report the reason for that stop as the cause of the exit.
        let cause = self.stopping.take().map(|stopping| stopping.cause);
        let (end, message) = match (exit, cause) {
            (Exit::Lost { message }, None) => (End::Lost, message),
            (_, Some(cause)) => (cause.end(), cause.message()),
            (Exit::Fenced, None) => (StopCause::Lease.end(), StopCause::Lease.message()),
            (Exit::OutOfMemory { message }, None) => (End::OutOfMemory, message),
            (Exit::Exited { code }, None) => (End::Exited { code }, String::new()),
            (Exit::Signaled { signal }, None) => (End::Signaled { signal }, String::new()),
        };
        self.end(end, message, at);
    }

    fn end(&mut self, end: End, message: String, at: Now) {
        self.phase = Phase::Ended { end, message };
        self.stopping = None;
        self.at_us = at.wall_us;
        let taken_us = self.assignment.taken_us;
        self.held_us = taken_us.map(|taken_us| at.boottime_us.saturating_sub(taken_us));
    }

    /// Stops the rank and returns whether its report changed. If the rank is already stopping, the original cause is
    /// kept and the earlier of the two deadlines applies.
    pub(crate) fn stop(
        &mut self,
        cause: StopCause,
        grace_us: u64,
        now: Now,
        actions: &mut Vec<Action>,
    ) -> bool {
        let key = self.assignment.key;
        let was_serving = !self.open_endpoint().is_empty();
        match &self.phase {
            Phase::Ended { .. } => false,
            Phase::Preparing { .. } => {
                actions.push(Action::CancelPreparation(key));
                self.end(cause.end(), cause.message(), now);
                true
            }
            Phase::Starting | Phase::Running { .. } => {
                self.fenced |= cause == StopCause::Lease;
                let mut new = StopState::new(cause, grace_us, now);
                if let Some(limit_us) = self.time_limit_at_us() {
                    let limit_us = limit_us.max(now.boottime_us);
                    new.terminate_at_us = new.terminate_at_us.min(limit_us);
                    new.kill_at_us = new.kill_at_us.min(limit_us.saturating_add(grace_us));
                }
                let stopping = self.stopping.get_or_insert_with(|| new.clone());
                stopping.terminate_at_us = stopping.terminate_at_us.min(new.terminate_at_us);
                stopping.kill_at_us = stopping.kill_at_us.min(new.kill_at_us);
                self.signal_when_due(now, actions);
                // Stopping closes the serving endpoint, so the report changes if the rank was serving.
                was_serving
            }
        }
    }

    /// Sends the due signal: the warning, SIGTERM after the checkpoint wait, or SIGKILL after the grace period.
    fn signal_when_due(&mut self, now: Now, actions: &mut Vec<Action>) {
        let Phase::Running { .. } = self.phase else {
            return;
        };
        let Some(stopping) = &mut self.stopping else {
            return;
        };
        let signal = if now.boottime_us >= stopping.kill_at_us {
            stopping.kill_at_us = now.boottime_us + KILL_RETRY_INTERVAL_US;
            stopping.signaled = true;
            let killed_us = *stopping.killed_us.get_or_insert(now.boottime_us);
            let killed_for = Duration::from_micros(now.boottime_us.saturating_sub(killed_us));
            if killed_for >= HANG_TIMEOUT {
                actions.push(Action::CheckHung(self.assignment.key));
            }
            Signal::Kill
        } else if stopping.signaled {
            return;
        } else if let Some(warning) = self.assignment.workload.warning
            && now.boottime_us < stopping.terminate_at_us
        {
            if stopping.warned_us.is_some() {
                return;
            }
            stopping.warned_us = Some(now.wall_us);
            Signal::Warn(warning.signal)
        } else {
            stopping.signaled = true;
            Signal::Terminate
        };
        if stopping.signaled {
            stopping.cause.clear_save_deadline();
        }
        actions.push(Action::Signal {
            key: self.assignment.key,
            signal,
            cause: stopping.cause.clone(),
        });
    }

    /// Enforces the time limit and sends due signals. Returns whether the rank's report to the coordinator changed.
    pub(crate) fn tick(&mut self, now: Now, actions: &mut Vec<Action>) -> bool {
        if self.stopping.is_none()
            && let Some(limit_ms) = self.time_limit_ms()
            && self
                .time_limit_at_us()
                .is_some_and(|at| at <= now.boottime_us)
        {
            let grace_us = self.assignment.grace_ms.saturating_mul(1000);
            self.stop(StopCause::TimeLimit { limit_ms }, grace_us, now, actions)
        } else {
            self.warn_when_due(now, actions);
            self.signal_when_due(now, actions);
            false
        }
    }

    /// Applies a changed time limit, which still counts from the start. A stop that has begun is not undone.
    pub(crate) fn set_time_limit(&mut self, limit_ms: u64, now: Now, actions: &mut Vec<Action>) {
        if limit_ms == self.assignment.workload.time_limit_ms || self.ended() || self.is_stopping()
        {
            return;
        }
        self.assignment.workload.time_limit_ms = limit_ms;

        let was_warned = std::mem::take(&mut self.warned);
        let warns_again = self
            .warn_at_us()
            .is_some_and(|at_us| at_us > now.boottime_us);
        self.warned = was_warned && !warns_again;
        actions.push(Action::RecordTimeLimit {
            key: self.assignment.key,
            warns_again,
        });
    }

    fn warn_at_us(&self) -> Option<u64> {
        let limit_us = self.time_limit_at_us().filter(|_| !self.warned)?;
        let warning = self.assignment.workload.warning?;
        Some(limit_us.saturating_sub(warning.before_ms.saturating_mul(1000)))
    }

    fn warn_when_due(&mut self, now: Now, actions: &mut Vec<Action>) {
        if self.stopping.is_none()
            && self.warn_at_us().is_some_and(|at| at <= now.boottime_us)
            && let Some(warning) = self.assignment.workload.warning
        {
            self.warned = true;
            actions.push(Action::Warn {
                key: self.assignment.key,
                signal: warning.signal,
            });
        }
    }

    fn time_limit_at_us(&self) -> Option<u64> {
        let Phase::Running { since_us } = self.phase else {
            return None;
        };
        let limit_ms = self.time_limit_ms()?;
        Some(since_us.saturating_add(limit_ms.saturating_mul(1000)))
    }

    fn time_limit_ms(&self) -> Option<u64> {
        Some(self.assignment.workload.time_limit_ms).filter(|limit| *limit > 0)
    }

    /// Returns the next deadline for [`Self::tick`].
    pub(crate) fn next_wake_us(&self) -> Option<u64> {
        let Phase::Running { .. } = self.phase else {
            return None;
        };
        match &self.stopping {
            Some(stopping) if stopping.signaled => Some(stopping.kill_at_us),
            Some(stopping) => Some(stopping.terminate_at_us.min(stopping.kill_at_us)),
            None => {
                let due = [self.warn_at_us(), self.time_limit_at_us()];
                due.into_iter().flatten().min()
            }
        }
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub(crate) fn is_fenced(&self) -> bool {
        self.fenced
    }

    pub(crate) fn is_stop_requested(&self) -> bool {
        self.assignment.intent == Intent::Stop && !self.ended()
    }
}
