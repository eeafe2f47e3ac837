//! Backoff after a node causes launch failures: how long it accepts no new runs, and when to try a test launch.

use agent_core::Now;
use agent_host::boot_state;
use agent_runtime::attempt::LaunchFailure;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// State file in the agent's data folder.
pub(crate) const BACKOFF_FILE: &str = "launches.json";
/// How long the node refuses new runs after one failed launch. Each further failure multiplies it by `BACKOFF_FACTOR`.
const INITIAL_BACKOFF_US: u64 = 5_000_000;
const BACKOFF_FACTOR: u64 = 4;
const MAX_BACKOFF_EXPONENT: u32 = 4;
/// Delay before another test launch (a probe) after one has failed.
const PROBE_INTERVAL_US: u64 = 5_000_000;

/// Node-caused launch failures since the last successful launch.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LaunchBackoff {
    pub(super) failures: u32,
    until_boottime_us: u64,
    /// Whether the last failed launch used a container.
    in_container: bool,
    words: String,
    trial: ProbeState,
    /// Whether a test launch has reproduced the failure.
    is_shown: bool,
}

/// State of the probe, a test launch that involves no user's run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum ProbeState {
    /// The test launch has yet to start, and does so when the backoff period ends.
    #[default]
    Due,
    UnderWay,
    WentWell,
}

impl LaunchBackoff {
    /// Loads the state persisted by the previous agent.
    pub(super) fn load(folder: &Path) -> Self {
        let mut restored: Self = boot_state::read(folder, BACKOFF_FILE).unwrap_or_default();
        if restored.trial == ProbeState::UnderWay {
            restored.trial = ProbeState::Due;
        }
        restored
    }

    pub(super) fn record_failure(&mut self, reason: &str, in_container: bool, now: Now) {
        if now.boottime_us < self.until_boottime_us {
            // Launches that fail at the same time count as one failure.
            return;
        }
        let wait_us =
            INITIAL_BACKOFF_US * BACKOFF_FACTOR.pow(self.failures.min(MAX_BACKOFF_EXPONENT));
        *self = Self {
            failures: self.failures + 1,
            until_boottime_us: now.boottime_us.saturating_add(wait_us),
            in_container,
            words: format!(
                "the node accepts no new runs for {} s because a node fault prevented a run from starting: \
                 {reason}",
                wait_us / 1_000_000
            ),
            ..Self::default()
        };
    }

    pub(super) fn cordon_reason(&self, now: Now) -> Option<&str> {
        let is_over = self.failures == 0
            || (self.trial == ProbeState::WentWell && now.boottime_us >= self.until_boottime_us);
        (!is_over).then_some(&self.words)
    }

    /// Starts a test launch if one is due, and returns whether that launch must use a container.
    pub(super) fn begin_probe(&mut self, now: Now) -> Option<bool> {
        let is_due = self.failures > 0
            && self.trial == ProbeState::Due
            && now.boottime_us >= self.until_boottime_us;
        is_due.then(|| {
            self.trial = ProbeState::UnderWay;
            self.in_container
        })
    }

    pub(super) fn finish_probe(&mut self, outcome: Result<(), LaunchFailure>, now: Now) {
        match outcome {
            // Ignore the probe's result, because a real launch has succeeded or failed in the meantime.
            _ if self.trial != ProbeState::UnderWay => {}
            // The probe failed before and now passes, so the fault is fixed.
            Ok(()) if self.is_shown => *self = Self::default(),
            // The probe never reproduced the fault, which may still exist, so keep the failure count.
            Ok(()) => self.trial = ProbeState::WentWell,
            Err(reason) => {
                self.trial = ProbeState::Due;
                self.is_shown = true;
                self.until_boottime_us = now.boottime_us.saturating_add(PROBE_INTERVAL_US);
                self.words =
                    format!("the node accepts no new runs until a test launch succeeds: {reason}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Now {
        Now {
            boottime_us: seconds * 1_000_000,
            wall_us: 0,
        }
    }

    fn broken() -> Result<(), LaunchFailure> {
        Err(LaunchFailure::node("no engine"))
    }

    #[test]
    fn backoff_grows_with_each_failed_launch() {
        let mut backoff = LaunchBackoff::default();
        let mut is_cordoned = |failed_s: u64, to_s: u64| {
            backoff.record_failure("no room", true, at(failed_s));
            // A concurrent launch fails too.
            backoff.record_failure("no room", true, at(failed_s));
            assert_eq!(backoff.begin_probe(at(to_s - 1)), None);
            assert!(
                backoff.cordon_reason(at(to_s)).is_some(),
                "the node must stay cordoned until it is probed"
            );
            assert_eq!(backoff.begin_probe(at(to_s)), Some(true));
            backoff.finish_probe(Ok(()), at(to_s));
            backoff.cordon_reason(at(to_s)).is_some()
        };
        assert!(!is_cordoned(100, 105));
        assert!(!is_cordoned(105, 125));
        assert!(!is_cordoned(125, 205));
        let message = "the node accepts no new runs for 320 s because a node fault prevented a run from starting: no room";
        backoff.record_failure("no room", true, at(205));
        assert_eq!(backoff.cordon_reason(at(206)), Some(message));
    }

    #[test]
    fn node_accepts_no_runs_until_a_repeated_test_launch_succeeds() {
        let mut backoff = LaunchBackoff::default();
        backoff.record_failure("no engine", true, at(100));
        for now_s in [105, 110, 115] {
            assert_eq!(backoff.begin_probe(at(now_s)), Some(true));
            assert_eq!(
                backoff.begin_probe(at(now_s)),
                None,
                "a probe is already in flight"
            );
            backoff.finish_probe(broken(), at(now_s));
            let message = "the node accepts no new runs until a test launch succeeds: no engine";
            assert_eq!(backoff.cordon_reason(at(now_s + 4)), Some(message));
        }
        assert_eq!(backoff.begin_probe(at(120)), Some(true));
        backoff.finish_probe(Ok(()), at(120));
        assert_eq!(backoff.cordon_reason(at(120)), None);
        assert_eq!(backoff.failures, 0);
    }

    #[test]
    fn backoff_survives_agent_restart() {
        let folder = tempfile::tempdir().unwrap();
        let mut backoff = LaunchBackoff::default();
        backoff.record_failure("no engine", true, at(100));
        backoff.begin_probe(at(105));
        boot_state::write(folder.path(), BACKOFF_FILE, &backoff).unwrap();
        let mut restored = LaunchBackoff::load(folder.path());
        assert!(restored.cordon_reason(at(105)).is_some());
        assert_eq!(restored.begin_probe(at(105)), Some(true));
    }
}
