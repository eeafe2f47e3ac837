//! Moves replicas off the nodes that a run within its quota needs (I16).
//!
//! A move is a drain of single replicas: each serves until its replacement is ready. Meanwhile no other run starts on
//! those nodes. A pool has one move at a time, which ends when its run starts or the leader abandons it.

use super::rules::changed;
use super::types::{Release, ReleasePhase, ReplicaMove};
use crate::audit::Record;
use crate::runs::Run;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{ModelName, NodeName, PoolName, Precedence, QUOTAS_LEVEL, RunId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// How long a deployment is left alone after an abandoned move.
const BACK_OFF_US: u64 = 600_000_000;

impl State {
    pub fn replica_move(&self, pool: &PoolName) -> Option<&ReplicaMove> {
        self.replica_moves.active.get(pool)
    }

    pub(super) fn is_moving(&self, replica: RunId) -> bool {
        self.replica_moves
            .active
            .values()
            .any(|active| active.replicas.contains_key(&replica))
    }

    /// Returns the nodes that a move closes to `run`.
    ///
    /// Production comes first (I15). It may use them to recover from a fault. And a replica that stopped before its
    /// replacement was ready keeps its place, in case it cannot start anywhere else.
    pub fn nodes_closed_by_move(&self, run: &Run, pool: &PoolName) -> &[NodeName] {
        let Some(active) = self.replica_move(pool) else {
            return &[];
        };

        let is_short = |release: &Release| self.ready_replicas(release) < release.replicas;
        let mut releases = self.moved_releases(active);
        let is_open = if active.run == run.id {
            !releases.any(is_short)
        } else if let Some(own) = releases.find(|release| release.runs.contains(&run.id)) {
            is_short(own) && own.unready_ends > 0
        } else {
            run.spec.precedence() == Some(Precedence::Recovery)
        };
        if is_open { &[] } else { &active.nodes }
    }

    /// Returns the releases of the deployments whose replicas move.
    pub fn moved_releases<'a>(
        &'a self,
        active: &'a ReplicaMove,
    ) -> impl Iterator<Item = &'a Release> {
        let models: BTreeSet<&ModelName> = active.replicas.values().collect();
        models
            .into_iter()
            .filter_map(|model| self.deployments.get(model))
            .flat_map(|deployment| deployment.releases.values())
            .filter(|release| matches!(release.phase, ReleasePhase::Serving | ReleasePhase::Staged))
    }

    /// Returns the deployment of a replica that can move now. A stateful one would lose its state, and a deployment that
    /// is already exchanging replicas needs its spare room.
    pub fn deployment_if_movable(&self, replica: &Run, now_us: u64) -> Option<&ModelName> {
        let release = self.release_of_replica(replica)?;
        let deployment = self.deployments.get(&release.spec.request.model)?;

        let is_steady = matches!(release.phase, ReleasePhase::Serving | ReleasePhase::Staged)
            && self.replica_sets(release).ready.len() == release.runs.len()
            && !deployment
                .releases
                .values()
                .any(|other| deployment.is_successor(other));
        let backs_off = self.replica_moves.back_off_until_us.get(&deployment.model) > Some(&now_us);
        (is_steady && !backs_off && !release.spec.request.is_stateful).then_some(&deployment.model)
    }

    /// Ends the moves whose runs have left the queue. Replicas that have not been replaced by then stay.
    pub(super) fn end_finished_moves(&mut self) {
        let queues = &self.derived.queues;
        self.replica_moves
            .active
            .retain(|_, active| queues.position(active.run).is_some());
    }
}

/// Replace replicas with ones on other nodes, and keep `nodes` for a queued run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MoveReplicas {
    pub run: RunId,
    pub nodes: Vec<NodeName>,
    pub replicas: Vec<RunId>,
}

impl MoveReplicas {
    /// Returns `None` if the command is out of date.
    fn validate(&self, state: &State) -> Option<(PoolName, ReplicaMove)> {
        let run = state
            .runs
            .get(&self.run)
            .filter(|run| state.queues().contains(run))?;
        let pool = run
            .spec
            .pool
            .clone()
            .filter(|pool| state.replica_move(pool).is_none())?;

        let with_deployment = |id: &RunId| {
            Some((
                *id,
                state
                    .deployment_if_movable(state.runs.get(id)?, state.time_us)?
                    .clone(),
            ))
        };
        let started = ReplicaMove {
            run: self.run,
            nodes: self.nodes.clone(),
            replicas: self
                .replicas
                .iter()
                .map(with_deployment)
                .collect::<Option<_>>()?,
            since_us: state.time_us,
        };
        Some((pool, started))
    }
}

impl CommandHandler for MoveReplicas {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let Some((pool, started)) = self.validate(state) else {
            return Ok(Vec::new());
        };

        let events = started.replicas.values().map(changed).collect();
        state.replica_moves.active.insert(pool, started);
        Ok(events)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("nodes", &self.nodes).with(
            "replicas",
            &Vec::from_iter(self.replicas.iter().map(RunId::to_string)),
        )
    }
}

/// Give up the move for a queued run, and open its nodes again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AbandonMove {
    pub run: RunId,
    pub cause: MoveFailure,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MoveFailure {
    /// The run would not start on the nodes even without the replicas.
    RunIsBlocked,
    /// A replacement finds no room, crashes or does not become ready.
    NoReplacement,
}

impl CommandHandler for AbandonMove {
    fn feature_level(&self) -> u32 {
        QUOTAS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let (moves, now_us) = (&mut state.replica_moves, state.time_us);
        let pool = state
            .runs
            .get(&self.run)
            .and_then(|run| run.spec.pool.as_ref());
        let is_current = |pool: &&PoolName| {
            moves
                .active
                .get(*pool)
                .is_some_and(|active| active.run == self.run)
        };
        let Some(abandoned) = pool
            .filter(is_current)
            .and_then(|pool| moves.active.remove(pool))
        else {
            return Ok(Vec::new());
        };

        moves
            .back_off_until_us
            .retain(|_, until_us| *until_us > now_us);
        if self.cause == MoveFailure::NoReplacement {
            for model in abandoned.replicas.values() {
                moves
                    .back_off_until_us
                    .insert(model.clone(), now_us.saturating_add(BACK_OFF_US));
            }
        }
        // The second event makes the planner offer the nodes to other runs.
        Ok(abandoned
            .replicas
            .values()
            .map(changed)
            .chain([Event::SettingsChanged])
            .collect())
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.run.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("cause", &self.cause)
    }
}
