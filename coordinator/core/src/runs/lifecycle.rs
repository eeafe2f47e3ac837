//! What a run's options and attempts imply: stalls, deadlines, disconnects, early stops and erasure.

use super::{Cancellation, EndKind, Run, RunOutcome, RunPhase, StopReason};
use platform_spec::{LaunchOptions, NodeName, OnDisconnect, utc_text};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A run fails after this many consecutive attempts stall without saving a checkpoint.
const MAX_STALLS: usize = 3;
const ERASED_COMMAND: &str = "(erased)";
const DEADLINE_ACTOR: &str = "its start deadline";

impl Run {
    /// Whether `quiet_us` of inactivity is long enough for the run's `--stall-timeout` to trigger a restart.
    pub fn exceeds_stall_timeout(&self, quiet_us: u64) -> bool {
        let timeout_ms = self.spec.launch.stall_timeout_ms;
        timeout_ms.is_some_and(|timeout_ms| quiet_us / 1000 >= timeout_ms)
    }

    /// Whether the run has stalled too often to be restarted again.
    pub fn keeps_stalling(&self) -> bool {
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

    /// Returns the run's start deadline, or `None` if it has none or has already started.
    pub fn start_by_us(&self) -> Option<u64> {
        let deadline_ms = self.spec.start_deadline_ms?;
        let has_started = self
            .attempts
            .iter()
            .any(|attempt| attempt.started_us.is_some());
        (!has_started).then(|| {
            self.submitted_us
                .saturating_add(deadline_ms.saturating_mul(1000))
        })
    }

    pub fn missed_start_deadline(&self) -> Cancellation {
        Cancellation {
            by: DEADLINE_ACTOR.to_owned(),
            reason: Some(format!(
                "it did not start within {} s of its submission",
                self.spec.start_deadline_ms.unwrap_or(0).div_ceil(1000)
            )),
        }
    }

    /// Returns how long the run waits for its nodes to reconnect after an attempt ends with `end`. `None` means no
    /// wait.
    pub fn reconnect_timeout_ms(&self, end: &EndKind) -> Option<u64> {
        match self.spec.on_disconnect {
            OnDisconnect::Wait { for_ms } if is_node_loss(end) => Some(for_ms),
            _ => None,
        }
    }

    /// Returns the disconnected nodes that the run is waiting for, so that it can restart on them.
    pub fn awaited_nodes(&self) -> BTreeSet<&NodeName> {
        let waits = |end: &EndKind| self.reconnect_timeout_ms(end).is_some();
        let members = self.last_attempt().into_iter().flat_map(|a| &a.members);
        members
            .filter(|member| member.end.as_ref().is_some_and(|end| waits(&end.kind)))
            .map(|member| &member.node)
            .collect()
    }

    /// Whether early stopping ended this trial. A trial that finished before the stop reached it has succeeded.
    pub fn was_stopped_early(&self) -> bool {
        matches!(&self.phase, RunPhase::Ended { outcome, .. } if *outcome == RunOutcome::Cancelled)
            && self.element.as_ref().is_some_and(|one| one.stopped_early)
    }

    /// Returns the program and its arguments, with the run's sweep parameters substituted.
    pub fn command(&self) -> Vec<String> {
        self.spec.command_of(self.element.as_deref())
    }

    /// Removes the user's content. Keeps what bills and reports need: name, owner, cost tags, resources and times.
    pub fn erase(&mut self) {
        let spec = Arc::make_mut(&mut self.spec);
        spec.command = vec![ERASED_COMMAND.to_owned()];
        spec.environment.clear();
        (spec.source_sha256, spec.files_sha256) = (None, None);
        spec.launch = LaunchOptions {
            pipeline: spec.launch.pipeline.take(),
            ..LaunchOptions::default()
        };
        if let Some(element) = &mut self.element {
            element.parameters.clear();
        }
        for attempt in &mut self.attempts {
            attempt.end.iter_mut().for_each(|end| end.message.clear());
            for rank in &mut attempt.members {
                rank.detail = None;
                rank.end.iter_mut().for_each(|end| end.message.clear());
            }
        }
    }

    pub fn is_erased(&self) -> bool {
        self.spec.command == [ERASED_COMMAND]
    }
}

fn is_node_loss(end: &EndKind) -> bool {
    matches!(end, EndKind::Lost | EndKind::Fenced)
}
