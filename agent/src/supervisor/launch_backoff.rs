//! How long a node takes no new runs after a launch failed through its fault, and when it is probed.

use agent_core::Now;
use agent_host::boot_state;
use agent_runtime::attempt::LaunchFailure;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// In the agent's folder.
pub(crate) const FILE: &str = "launches.json";
/// How long a node is left alone after its first failure, and how much longer after each further one.
const BACK_OFF_US: u64 = 5_000_000;
const BACK_OFF_FACTOR: u64 = 4;
const MOST_BACK_OFFS: u32 = 4;
/// How often a node that was seen not to work is tried.
const TRY_EVERY_US: u64 = 5_000_000;

/// What is known of launches that failed by the node's own fault, since one went well.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct BackOff {
    pub(super) failures: u32,
    /// Nothing is launched before that.
    until_boottime_us: u64,
    /// Whether the last that failed was in a container.
    in_container: bool,
    words: String,
    trial: Trial,
    /// A trial has failed since: it shows what is wrong.
    is_shown: bool,
}

/// Trying the node itself, with nobody's run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Trial {
    /// As soon as it has been left alone for long enough.
    #[default]
    Due,
    UnderWay,
    WentWell,
}

impl BackOff {
    /// As an agent before this one knew it.
    pub(super) fn of_before(folder: &Path) -> Self {
        let mut known: Self = boot_state::read(folder, FILE).unwrap_or_default();
        if known.trial == Trial::UnderWay {
            known.trial = Trial::Due;
        }
        known
    }

    /// One more failed.
    pub(super) fn failed(&mut self, why: &str, in_container: bool, now: Now) {
        if now.boottime_us < self.until_boottime_us {
            // It began together with the one before.
            return;
        }
        let wait_us = BACK_OFF_US * BACK_OFF_FACTOR.pow(self.failures.min(MOST_BACK_OFFS));
        *self = Self {
            failures: self.failures + 1,
            until_boottime_us: now.boottime_us.saturating_add(wait_us),
            in_container,
            words: format!(
                "it takes nothing new for {} s, for a launch failed by its own fault: {why}",
                wait_us / 1_000_000
            ),
            ..Self::default()
        };
    }

    /// While it lasts, why.
    pub(super) fn why(&self, now: Now) -> Option<&str> {
        let is_over = self.failures == 0
            || (self.trial == Trial::WentWell && now.boottime_us >= self.until_boottime_us);
        (!is_over).then_some(&self.words)
    }

    /// Whether the node is to be tried now, and if so with a container.
    pub(super) fn begin_trial(&mut self, now: Now) -> Option<bool> {
        let is_due = self.failures > 0
            && self.trial == Trial::Due
            && now.boottime_us >= self.until_boottime_us;
        is_due.then(|| {
            self.trial = Trial::UnderWay;
            self.in_container
        })
    }

    pub(super) fn tried(&mut self, outcome: Result<(), LaunchFailure>, now: Now) {
        match outcome {
            // A launch went well meanwhile, or another one failed.
            _ if self.trial != Trial::UnderWay => {}
            // What was wrong is gone.
            Ok(()) if self.is_shown => *self = Self::default(),
            // It may still be there: should the next run fail, too, the node is left alone for longer.
            Ok(()) => self.trial = Trial::WentWell,
            Err(why) => {
                self.trial = Trial::Due;
                self.is_shown = true;
                self.until_boottime_us = now.boottime_us.saturating_add(TRY_EVERY_US);
                self.words = format!("it takes nothing new until it works again: {why}");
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
    fn after_each_failed_launch_a_node_is_left_alone_for_longer_until_one_goes_well() {
        let mut back_off = BackOff::default();
        let mut lasts = |failed_s: u64, to_s: u64| {
            back_off.failed("no room", true, at(failed_s));
            // Others that were launched with it.
            back_off.failed("no room", true, at(failed_s));
            assert_eq!(back_off.begin_trial(at(to_s - 1)), None);
            assert!(back_off.why(at(to_s)).is_some(), "it has not been tried");
            assert_eq!(back_off.begin_trial(at(to_s)), Some(true));
            back_off.tried(Ok(()), at(to_s));
            back_off.why(at(to_s)).is_some()
        };
        assert!(!lasts(100, 105));
        assert!(!lasts(105, 125));
        assert!(!lasts(125, 205));
        let words = "it takes nothing new for 320 s, for a launch failed by its own fault: no room";
        back_off.failed("no room", true, at(205));
        assert_eq!(back_off.why(at(206)), Some(words));
    }

    #[test]
    fn a_node_that_was_seen_not_to_work_is_tried_until_it_does_and_then_as_good_as_new() {
        let mut back_off = BackOff::default();
        back_off.failed("no engine", true, at(100));
        for now_s in [105, 110, 115] {
            assert_eq!(back_off.begin_trial(at(now_s)), Some(true));
            assert_eq!(back_off.begin_trial(at(now_s)), None, "one is under way");
            back_off.tried(broken(), at(now_s));
            let words = "it takes nothing new until it works again: no engine";
            assert_eq!(back_off.why(at(now_s + 4)), Some(words));
        }
        assert_eq!(back_off.begin_trial(at(120)), Some(true));
        back_off.tried(Ok(()), at(120));
        assert_eq!(back_off.why(at(120)), None);
        assert_eq!(back_off.failures, 0);
    }

    #[test]
    fn what_is_known_of_failed_launches_outlives_the_agent() {
        let folder = tempfile::tempdir().unwrap();
        let mut back_off = BackOff::default();
        back_off.failed("no engine", true, at(100));
        back_off.begin_trial(at(105));
        boot_state::write(folder.path(), FILE, &back_off).unwrap();
        let mut known = BackOff::of_before(folder.path());
        assert!(known.why(at(105)).is_some());
        assert_eq!(known.begin_trial(at(105)), Some(true));
    }
}
