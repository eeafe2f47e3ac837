//! Commands that stop running replicas so that others can take their places. Reconciliation starts those.

use super::rollout::cut_over;
use super::rules::{changed, not_served};
use super::types::{FINAL_STEP_PERCENT, Release, ReleasePhase, RollingUpdate};
use crate::audit::{Record, release_subject};
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{ModelName, PRODUCTION_LEVEL, RunId};
use serde::{Deserialize, Serialize};

/// Replace all replicas of a release. Each serves until its replacement is ready.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Restart {
    pub model: ModelName,
    pub version: u64,
    pub reason: Option<String>,
}

impl CommandHandler for Restart {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let next_run = RunId(state.next_run);
        let release = state.release_mut(&self.model, self.version)?;
        if !release.phase.needs_replicas() {
            return Err(not_served(&self.model, self.version, release.phase));
        }

        release.restart_before = Some(next_run);
        // The user may have removed the cause of earlier failures, so the back-off ends.
        release.unready_ends = 0;
        Ok(vec![changed(&self.model)])
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Stop a replica that is unhealthy, or that is outgoing and in its replacement's way.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReplaceReplica {
    pub model: ModelName,
    pub version: u64,
    pub run: RunId,
    pub reason: String,
}

impl CommandHandler for ReplaceReplica {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let release = state
            .deployments
            .get(&self.model)
            .and_then(|deployment| deployment.releases.get(&self.version));
        let sets = release
            .map(|release| state.replica_sets(release))
            .unwrap_or_default();
        let is_unhealthy = sets.starting.contains(&self.run);
        // The replica may have recovered or ended since the proposal.
        if !is_unhealthy && !sets.outgoing.contains(&self.run) {
            return Ok(Vec::new());
        }

        if is_unhealthy {
            let release = state.release_mut(&self.model, self.version)?;
            release.failure = Some(format!("{} was replaced: {}", self.run, self.reason));
            release.unready_ends += u32::from(release.phase == ReleasePhase::Starting);
        }
        let mut events = vec![changed(&self.model)];
        state.stop_replica(self.run, Some(self.reason.clone()), &mut events);
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("run", &self.run.to_string())
            .with("reason", &self.reason)
    }
}

/// Continue a rollout that has no room for all its replicas as a rolling update.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MakeRoom {
    pub model: ModelName,
    /// The version that is being rolled out.
    pub version: u64,
    /// Replicas of the production version to stop. Empty if the canary can start with the replicas that it has.
    pub stop: Vec<RunId>,
    /// Ready replicas of both versions at the time of the proposal. The command is ignored if some have failed since.
    pub ready: u32,
}

impl MakeRoom {
    /// Returns how many replicas production keeps, or `None` if the command is out of date.
    fn old_replicas(&self, state: &State) -> Option<u32> {
        let deployment = state.deployments.get(&self.model)?;
        let old = deployment.production_release()?;
        let is_advancing =
            |release: &&Release| deployment.is_successor(release) && !release.is_paused;
        let new = deployment
            .releases
            .get(&self.version)
            .filter(is_advancing)?;

        let is_live = |id: &RunId| {
            old.runs.contains(id)
                && state
                    .runs
                    .get(id)
                    .is_some_and(|run| run.cancelled.is_none())
        };
        if !self.stop.iter().all(is_live)
            || state.ready_replicas(old) + state.ready_replicas(new) < self.ready
        {
            return None;
        }
        deployment
            .desired_replicas(old)
            .checked_sub(self.stop.len().try_into().ok()?)
    }
}

impl CommandHandler for MakeRoom {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let Some(old_replicas) = self.old_replicas(state) else {
            return Ok(Vec::new());
        };
        state.release_mut(&self.model, self.version)?.rolling_update = Some(RollingUpdate {
            old_replicas,
            max_percent: 0,
            freed_us: None,
        });

        let mut events = vec![changed(&self.model)];
        for id in &self.stop {
            state.stop_replica(
                *id,
                Some(format!("it makes room for v{}", self.version)),
                &mut events,
            );
        }
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with(
            "stop",
            &Vec::from_iter(self.stop.iter().map(RunId::to_string)),
        )
    }
}

/// End a rollout that is stuck and keeps production short, so that one version gets all the room.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EndStuckRollout {
    pub model: ModelName,
    pub version: u64,
    pub cause: String,
}

impl CommandHandler for EndStuckRollout {
    fn feature_level(&self) -> u32 {
        PRODUCTION_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let time_us = state.time_us;
        // A version that has passed its canary and serves most requests is kept.
        let keeps_new = state.deployments.get(&self.model).and_then(|deployment| {
            let new = deployment
                .releases
                .get(&self.version)
                .filter(|new| deployment.is_successor(new))?;
            Some(
                new.canary_percent == FINAL_STEP_PERCENT
                    && deployment.weight_percent(self.version) >= 50,
            )
        });
        let Some((keeps_new, deployment)) = keeps_new.zip(state.deployments.get_mut(&self.model))
        else {
            return Ok(Vec::new());
        };

        if keeps_new {
            cut_over(deployment, self.version, time_us);
        } else {
            let reason = format!(
                "it found no room, and production needs its replicas back: {}",
                self.cause
            );
            state
                .release_mut(&self.model, self.version)?
                .fail(reason, time_us);
        }
        Ok(vec![changed(&self.model)])
    }

    fn subject(&self, _events: &[Event]) -> String {
        release_subject(&self.model, self.version)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("cause", &self.cause)
    }
}
