//! Commands for cluster membership and credentials.

use super::types::JoinToken;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{NodeName, RULES_LEVEL};
use serde::{Deserialize, Serialize};

/// Bootstrap a cluster with its first coordinator.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FoundCluster {
    /// Advertised address, `HOST:PORT`.
    pub address: String,
    /// Highest feature level that the coordinator supports.
    pub feature_level: u32,
    pub credential: String,
}

impl CommandHandler for FoundCluster {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.bootstrap_cluster(&self.address, self.feature_level, &self.credential)
    }

    fn subject(&self, events: &[Event]) -> String {
        joiner_subject(events)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("address", &self.address)
            .with("feature_level", &self.feature_level)
    }
}

/// Create a single-use join token for a coordinator or agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateJoinToken {
    /// Hex-encoded BLAKE3 hash of the join token's secret.
    pub hash: String,
    pub token: JoinToken,
}

impl CommandHandler for CreateJoinToken {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.create_join_token(&self.hash, &self.token)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.token.id.clone()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("joiner", &self.token.joiner)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Join {
    /// Hex-encoded BLAKE3 hash of the join token's secret.
    pub hash: String,
    pub credential: String,
    /// Advertised address of a coordinator, `HOST:PORT`. `None` for an agent.
    pub address: Option<String>,
    /// Highest feature level that the joiner supports.
    pub feature_level: u32,
}

impl CommandHandler for Join {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let address = self.address.as_deref();
        state.join(&self.hash, &self.credential, address, self.feature_level)
    }

    fn subject(&self, events: &[Event]) -> String {
        joiner_subject(events)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("address", &self.address)
    }
}

/// Update a coordinator's address and feature level after it starts.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetCoordinator {
    pub id: u64,
    /// Advertised address, `HOST:PORT`.
    pub address: String,
    /// Highest feature level that the coordinator supports.
    pub feature_level: u32,
}

impl CommandHandler for SetCoordinator {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.set_coordinator(self.id, &self.address, self.feature_level)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("coordinator-{}", self.id)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("address", &self.address)
            .with("feature_level", &self.feature_level)
    }
}

/// Delete the record of a coordinator that has already been removed from the Raft group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveCoordinator {
    pub id: u64,
}

impl CommandHandler for RemoveCoordinator {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.remove_coordinator(self.id)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("coordinator-{}", self.id)
    }
}

/// Continue with a single coordinator after permanent loss of quorum.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RecoverCluster {
    pub survivor: u64,
    pub reason: String,
}

impl CommandHandler for RecoverCluster {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.recover_cluster(self.survivor)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("coordinator-{}", self.survivor)
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Switch the state machine to the behaviour of a feature level that every coordinator supports.
///
/// A command's effect must not depend on the binary's version. New behaviour therefore starts at this log entry, which
/// has the same index on every coordinator and on replay.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdoptRules {
    pub level: u32,
}

impl CommandHandler for AdoptRules {
    fn feature_level(&self) -> u32 {
        self.level.max(RULES_LEVEL)
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.adopt_rules(self.level))
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("level-{}", self.level)
    }
}

/// Revoke the credential of a node's agent.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RevokeAgent {
    pub node: NodeName,
}

impl CommandHandler for RevokeAgent {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.revoke_agent(&self.node)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}

fn joiner_subject(events: &[Event]) -> String {
    events
        .iter()
        .find_map(|event| match event {
            Event::Joined {
                coordinator: Some(id),
                ..
            } => Some(format!("coordinator-{id}")),
            Event::Joined { credential, .. } => Some(credential.clone()),
            _ => None,
        })
        .unwrap_or_default()
}
