//! Runs that have stopped making progress: the warning, and the restart after `--stall-timeout`.

use crate::runs::{Run, RunPhase, StopReason};
use crate::state::{Event, State};
use platform_spec::{RunId, utc_text};

/// A run fails after this many consecutive attempts stall without saving a checkpoint.
const MAX_STALLS: usize = 3;

impl State {
    pub(super) fn record_stall(
        &mut self,
        id: RunId,
        number: u32,
        quiet_us: Option<u64>,
    ) -> Vec<Event> {
        let time_us = self.time_us;
        let Some(run) = self
            .runs
            .get_mut(&id)
            .filter(|run| run.phase == RunPhase::Active)
        else {
            return Vec::new();
        };
        let is_timed_out = quiet_us.is_some_and(|quiet_us| run.exceeds_stall_timeout(quiet_us));
        let attempt = run.attempts.last_mut();
        let Some(attempt) =
            attempt.filter(|attempt| attempt.number == number && attempt.stopping.is_none())
        else {
            return Vec::new();
        };
        attempt.stalled_since_us = quiet_us.map(|quiet_us| time_us.saturating_sub(quiet_us));
        match is_timed_out {
            true => self.stop_attempt(id, StopReason::Stalled),
            false => vec![Event::IdlenessChanged { run: id }],
        }
    }
}

impl Run {
    /// Whether `quiet_us` of inactivity is long enough for the run's `--stall-timeout` to trigger a restart.
    pub fn exceeds_stall_timeout(&self, quiet_us: u64) -> bool {
        let timeout_ms = self.spec.launch.stall_timeout_ms;
        timeout_ms.is_some_and(|timeout_ms| quiet_us / 1000 >= timeout_ms)
    }

    /// Whether the run has stalled too often to be restarted again.
    pub(crate) fn keeps_stalling(&self) -> bool {
        let attempts = self.attempts.iter().rev();
        let stalled = attempts.take_while(|attempt| {
            attempt.stopping == Some(StopReason::Stalled) && attempt.checkpointed_us.is_none()
        });
        stalled.count() >= MAX_STALLS
    }

    pub fn stall_notice(&self) -> Option<String> {
        let attempt = self.last_attempt()?;
        let since = utc_text(attempt.stalled_since_us?);
        let next = match attempt.stopping {
            Some(StopReason::Stalled) => {
                "the run is being stopped by its --stall-timeout".to_owned()
            }
            _ => format!("see where it hangs with: platform runs stacks {}", self.id),
        };
        Some(format!(
            "stalled: no output, metrics or checkpoints since {since}; {next}"
        ))
    }
}
