//! Remembers how long each user's runs took, to tell short runs from long ones before they start.
//!
//! A prediction uses the user's narrowest group with enough samples: same model (or name) and GPU count, then same
//! model or name, then all runs. Integer milliseconds and LRU eviction keep the history deterministic and bounded.

use super::RecentDurations;
use crate::runs::{EndKind, Run, RunOutcome};
use platform_spec::{UserName, WorkloadSpec};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Maximum groups of similar runs to remember. Enough for hundreds of users, and under 1 MiB in a snapshot.
const MAX_GROUPS: usize = 2_048;

/// Key of a group of similar runs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct RunGroup {
    user: UserName,
    /// The run's ML model, or its name if it has no model. `None` matches all of the user's runs.
    called: Option<String>,
    /// The run's GPU count, in thousandths of a GPU. `None` matches any count.
    gpu_milli: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct GroupHistory {
    /// Sequence number of the last update, for LRU eviction.
    turn: u64,
    took_ms: RecentDurations,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(
    from = "Vec<(RunGroup, GroupHistory)>",
    into = "Vec<(RunGroup, GroupHistory)>"
)]
pub struct RunHistory {
    groups: BTreeMap<RunGroup, GroupHistory>,
    by_turn: BTreeSet<(u64, RunGroup)>,
}

impl From<Vec<(RunGroup, GroupHistory)>> for RunHistory {
    fn from(groups: Vec<(RunGroup, GroupHistory)>) -> Self {
        let lru = groups
            .iter()
            .map(|(group, recent)| (recent.turn, group.clone()))
            .collect();
        Self {
            groups: groups.into_iter().collect(),
            by_turn: lru,
        }
    }
}

impl From<RunHistory> for Vec<(RunGroup, GroupHistory)> {
    fn from(history: RunHistory) -> Self {
        history.groups.into_iter().collect()
    }
}

impl RunHistory {
    /// Whether no duration has been recorded.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Predicts a run's duration from similar runs, capped at its time limit. With too few, returns the time limit.
    pub fn predict_ms(&self, user: &UserName, spec: &WorkloadSpec) -> Option<u64> {
        let known = groups(user, spec)
            .iter()
            .find_map(|group| self.groups.get(group)?.took_ms.median());
        match (known, spec.time_limit_ms) {
            (Some(known), Some(limit)) => Some(known.min(limit)),
            (known, limit) => known.or(limit),
        }
    }

    /// Records an ended run's duration. Failed runs are unrepresentative and ignored, except for timeouts.
    pub(crate) fn record(&mut self, run: &Run, outcome: &RunOutcome) {
        let timed_out = run
            .last_attempt()
            .and_then(|attempt| attempt.end.as_ref())
            .is_some_and(|end| end.kind == EndKind::TimeLimit);
        if *outcome == RunOutcome::Failed && !timed_out {
            return;
        }
        let took_ms = run.held_us() / 1000;
        for group in groups(&run.user, &run.spec) {
            self.add(group, took_ms);
        }
    }

    fn add(&mut self, group: RunGroup, took_ms: u64) {
        let turn = self.by_turn.last().map_or(0, |(last, _)| last + 1);
        let recent = self
            .groups
            .entry(group.clone())
            .or_insert_with(|| GroupHistory {
                turn,
                took_ms: RecentDurations::default(),
            });
        self.by_turn.remove(&(recent.turn, group.clone()));
        recent.turn = turn;
        recent.took_ms.add(took_ms);
        self.by_turn.insert((turn, group));
        while self.groups.len() > MAX_GROUPS
            && let Some((_, oldest)) = self.by_turn.pop_first()
        {
            self.groups.remove(&oldest);
        }
    }
}

/// Returns the groups of similar runs to which a run belongs, most specific first.
fn groups(user: &UserName, spec: &WorkloadSpec) -> [RunGroup; 3] {
    let called = spec.model.as_ref().unwrap_or(&spec.name);
    let group = |called: Option<&String>, gpu_milli| RunGroup {
        user: user.clone(),
        called: called.cloned(),
        gpu_milli,
    };
    [
        group(Some(called), Some(spec.gpu_milli())),
        group(Some(called), None),
        group(None, None),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use coordinator_fixtures::spec;

    fn ana() -> UserName {
        UserName::new("ana").expect("valid name")
    }

    fn named(name: &str) -> WorkloadSpec {
        WorkloadSpec {
            name: name.to_owned(),
            ..spec()
        }
    }

    fn learn(history: &mut RunHistory, user: &UserName, spec: &WorkloadSpec, took_ms: u64) {
        for group in groups(user, spec) {
            history.add(group, took_ms);
        }
    }

    #[test]
    fn predicts_duration_from_most_similar_runs_with_enough_samples() {
        let mut history = RunHistory::default();
        assert_eq!(history.predict_ms(&ana(), &named("eval")), None);
        for _ in 0..3 {
            learn(&mut history, &ana(), &named("eval"), 10);
        }
        for _ in 0..5 {
            learn(&mut history, &ana(), &named("train"), 9_000);
        }
        let large = WorkloadSpec {
            gpus: Some(8),
            ..named("eval")
        };
        for (spec, predicted) in [
            (named("eval"), Some(10)),
            (named("train"), Some(9_000)),
            (large, Some(10)),
            (named("new"), Some(9_000)),
        ] {
            assert_eq!(
                history.predict_ms(&ana(), &spec),
                predicted,
                "{}",
                spec.name
            );
        }
        let bob = UserName::new("bob").expect("valid name");
        assert_eq!(history.predict_ms(&bob, &named("eval")), None);
    }

    #[test]
    fn predicted_duration_defaults_to_time_limit_and_never_exceeds_it() {
        let mut history = RunHistory::default();
        let limited = |time_limit_ms| WorkloadSpec {
            time_limit_ms: Some(time_limit_ms),
            ..named("eval")
        };
        assert_eq!(history.predict_ms(&ana(), &limited(70)), Some(70));
        for _ in 0..3 {
            learn(&mut history, &ana(), &named("eval"), 50);
        }
        assert_eq!(history.predict_ms(&ana(), &limited(70)), Some(50));
        assert_eq!(history.predict_ms(&ana(), &limited(20)), Some(20));
    }

    #[test]
    fn history_evicts_least_recently_used_group_and_survives_serialization() {
        let mut history = RunHistory::default();
        for _ in 0..3 {
            learn(&mut history, &ana(), &named("first"), 1);
        }
        for number in 0..2 * MAX_GROUPS {
            learn(&mut history, &ana(), &named(&format!("run-{number}")), 7);
        }
        assert_eq!(history.groups.len(), MAX_GROUPS);
        assert_eq!(history.by_turn.len(), MAX_GROUPS);
        assert_eq!(
            history.predict_ms(&ana(), &named("first")),
            Some(7),
            "falls back to the per-user group"
        );
        let stored = rmp_serde::to_vec_named(&history).expect("history serializes");
        let read: RunHistory = rmp_serde::from_slice(&stored).expect("history deserializes");
        assert_eq!(read, history);
        assert!(stored.len() < 1 << 20, "{} bytes", stored.len());
    }
}
