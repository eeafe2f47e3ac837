//! Sends the desired state to agents.
//!
//! Events only select the recipients. Each message is computed from the latest state, so a late or repeated message is
//! never staler than the one before it.

use super::convert::{assignment, key_to_proto};
use super::sessions::AgentSessions;
use coordinator_core::runs::Run;
use coordinator_core::state::{Event, State};
use coordinator_driver::DriverHandle;
use platform_proto::agent::{Desired, Dismiss, coordinator_message};
use platform_spec::{NodeName, RankKey, RankPhase, RunId};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::broadcast::error::RecvError;

/// Sends each applied change to the affected agents until the driver stops.
pub async fn run(driver: DriverHandle, sessions: AgentSessions) {
    let mut events = driver.subscribe();
    loop {
        match events.recv().await {
            Ok(applied) => {
                let mut affected = AffectedRuns::default();
                affected.add(&applied.events);
                // Batch any other entries that are already applied.
                while let Ok(more) = events.try_recv() {
                    affected.add(&more.events);
                }
                send_changes(&driver, &sessions, &affected);
            }
            Err(RecvError::Lagged(skipped)) => {
                tracing::warn!(
                    skipped,
                    "dispatcher lagged behind the log; resending full state to all agents"
                );
                for node in sessions.known_nodes() {
                    send_full_state(&driver, &sessions, &node, &[]);
                }
            }
            Err(RecvError::Closed) => return,
        }
    }
}

/// Runs, ranks and nodes affected by a batch of events.
#[derive(Debug, Default)]
pub struct AffectedRuns {
    runs: BTreeSet<RunId>,
    ranks: BTreeSet<(RankKey, NodeName)>,
    nodes: BTreeSet<NodeName>,
}

impl AffectedRuns {
    /// Adds the runs and ranks that `events` affect.
    pub fn add(&mut self, events: &[Event]) {
        for event in events {
            match event {
                Event::RunPlaced { run }
                | Event::RunStopping { run }
                | Event::RunUpdated { run }
                | Event::IdlenessChanged { run } => {
                    self.runs.insert(*run);
                }
                Event::MemberChanged { key, node } | Event::StaleReport { key, node } => {
                    self.ranks.insert((*key, node.clone()));
                }
                Event::NodeChanged { node } => {
                    self.nodes.insert(node.clone());
                }
                _ => {}
            }
        }
    }
}

fn send_changes(driver: &DriverHandle, sessions: &AgentSessions, affected: &AffectedRuns) {
    if !affected.runs.is_empty() || !affected.ranks.is_empty() {
        sessions.with_send_lock(|| enqueue_changes(driver, sessions, affected));
    }
    for node in &affected.nodes {
        send_dismissal(driver, sessions, node);
    }
}

/// Tells an ephemeral agent to leave if its node is no longer needed.
fn send_dismissal(driver: &DriverHandle, sessions: &AgentSessions, node: &NodeName) {
    let reason = driver.read(|state| state.nodes().get(node)?.dismissal().map(str::to_owned));
    if let Some(reason) = reason {
        sessions.send(
            node,
            coordinator_message::Message::Dismiss(Dismiss { reason }),
        );
    }
}

fn enqueue_changes(driver: &DriverHandle, sessions: &AgentSessions, affected: &AffectedRuns) {
    let messages = driver.read(|state| desired_changes(state, affected));
    for (node, desired) in messages {
        sessions.send_desired(&node, desired);
    }
}

/// Computes the incremental update for each affected node.
pub fn desired_changes(state: &State, affected: &AffectedRuns) -> BTreeMap<NodeName, Desired> {
    let mut messages: BTreeMap<NodeName, Desired> = BTreeMap::new();
    let session_epoch = state.highest_epoch().0;
    let mut message = |node: &NodeName, change: &mut dyn FnMut(&mut Desired)| {
        change(messages.entry(node.clone()).or_insert_with(|| Desired {
            session_epoch,
            ..Desired::default()
        }));
    };
    // Detect when a run has just had its first rank end, because the other ranks can then no longer checkpoint.
    let aborts_checkpoint = |id: &RunId| {
        let run = state.runs().get(id);
        let run = run.filter(|run| run.can_checkpoint_before_stop());
        run.and_then(|run| run.last_attempt())
            .is_some_and(|attempt| {
                let ended = attempt
                    .members
                    .iter()
                    .filter(|rank| rank.phase == RankPhase::Ended);
                let changed = affected.ranks.iter().filter(|(key, _)| key.run == *id);
                (1..=changed.count()).contains(&ended.count())
            })
    };
    let changed = affected.ranks.iter().map(|(key, _)| key.run);
    let runs: BTreeSet<RunId> = changed.filter(aborts_checkpoint).collect();
    for run in affected
        .runs
        .union(&runs)
        .filter_map(|id| state.runs().get(id))
    {
        for (key, node) in ranks(run) {
            if let Some(assignment) = assignment(state, key) {
                message(node, &mut |desired| desired.upsert.push(assignment.clone()));
            }
        }
    }
    for (key, node) in &affected.ranks {
        let is_in_job = state
            .nodes()
            .get(node)
            .is_some_and(|node| node.provisioned.is_some() && node.members.contains(key));
        match assignment(state, *key) {
            // A job's assignments are withheld until its last agent has joined, which changes all its ranks.
            Some(assignment) if is_in_job => message(node, &mut |desired| {
                if !desired.upsert.contains(&assignment) {
                    desired.upsert.push(assignment.clone());
                }
            }),
            None if !is_in_job => {
                message(node, &mut |desired| desired.retire.push(key_to_proto(*key)))
            }
            _ => {}
        }
    }
    messages
}

/// Sends a node all its assignments, and the ranks that its agent can discard. See [`full_state`].
pub fn send_full_state(
    driver: &DriverHandle,
    sessions: &AgentSessions,
    node: &NodeName,
    known: &[RankKey],
) {
    sessions.with_send_lock(|| {
        let desired = driver.read(|state| full_state(state, node, known));
        sessions.send_desired(node, desired);
    });
    send_dismissal(driver, sessions, node);
}

/// Returns all assignments of a node, and the ranks in `known` that its agent can discard.
pub fn full_state(state: &State, node: &NodeName, known: &[RankKey]) -> Desired {
    let keys = state
        .nodes()
        .get(node)
        .map(|node| node.members.clone())
        .unwrap_or_default();
    Desired {
        full: true,
        upsert: keys
            .iter()
            .filter_map(|key| assignment(state, *key))
            .collect(),
        retire: known
            .iter()
            .filter(|key| !keys.contains(key))
            .map(|key| key_to_proto(*key))
            .collect(),
        session_epoch: state.highest_epoch().0,
    }
}

fn ranks(run: &Run) -> impl Iterator<Item = (RankKey, &NodeName)> {
    let id = run.id;
    run.last_attempt().into_iter().flat_map(move |attempt| {
        (0_u32..).zip(&attempt.members).map(move |(member, at)| {
            (
                RankKey {
                    run: id,
                    attempt: attempt.number,
                    member,
                },
                &at.node,
            )
        })
    })
}
