//! Messages that say how an attempt ended, and why a run is held.

use super::run::{EndKind, Hold, MAX_LOSSES, RankEnd, Run};

impl RankEnd {
    /// Describes the exit, for example `exited with 1: no such file`.
    pub fn describe(&self) -> String {
        let kind = match &self.kind {
            EndKind::Exited { code } => format!("exited with {code}"),
            EndKind::Signaled { signal } => format!("killed by signal {signal}"),
            EndKind::Stopped => "stopped".to_owned(),
            EndKind::TimeLimit => "ran into its time limit".to_owned(),
            EndKind::LaunchFailed { node_fault: true } => {
                "could not be started, by the node's fault".to_owned()
            }
            EndKind::LaunchFailed { node_fault: false } => "could not be started".to_owned(),
            EndKind::Fenced => "stopped by its node, which had lost its lease".to_owned(),
            EndKind::Lost => "lost".to_owned(),
            EndKind::OutOfMemory => "ran out of memory".to_owned(),
        };
        if self.message.is_empty() {
            kind
        } else {
            format!("{kind}: {}", self.message)
        }
    }
}

impl Hold {
    /// Describes the hold, for example `held by ana: wrong labels`.
    pub fn describe(&self) -> String {
        match &self.reason {
            Some(reason) => format!("held by {}: {reason}", self.by),
            None => format!("held by {}", self.by),
        }
    }
}

impl Run {
    /// Describes why the run's restart is delayed after a failure or node loss. `None` if there is no delay.
    pub fn describe_hold(&self, now_us: u64) -> Option<String> {
        let until_us = self.held_until_us.filter(|_| self.hold.is_none())?;
        let last = self.last_attempt()?;
        let left_s = until_us.saturating_sub(now_us).div_ceil(1_000_000);
        let awaited: Vec<&str> = self.awaited_nodes().iter().map(|n| n.as_str()).collect();
        if !awaited.is_empty() {
            return Some(format!(
                "waiting for node {} to reconnect; otherwise restarts on another node in {left_s} s",
                awaited.join(", ")
            ));
        }
        let number = self.next_attempt();
        // A job that never started counts as a loss, and uses no retry.
        let remaining = if last.awaits_host {
            MAX_LOSSES.saturating_sub(self.losses)
        } else {
            self.spec.retries.saturating_sub(self.failures)
        };
        let max_attempts = number.saturating_add(remaining);
        let cause = last
            .end
            .as_ref()
            .map_or_else(|| "failed".to_owned(), RankEnd::describe);
        Some(format!(
            "retrying in {} s, attempt {number} of {max_attempts}, because attempt {} {cause}",
            left_s, last.number
        ))
    }
}
