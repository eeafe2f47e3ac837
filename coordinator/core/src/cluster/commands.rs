//! Coordinators and the credentials of those who belong to the cluster.

use super::types::JoinToken;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{NodeName, RULES_LEVEL};
use serde::{Deserialize, Serialize};

/// The first coordinator of a cluster describes itself.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FoundCluster {
    /// Where it is reached, `HOST:PORT`.
    pub address: String,
    /// What its program supports.
    pub feature_level: u32,
    /// Id of its credential.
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

/// Let one more coordinator or agent join.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct CreateJoinToken {
    /// BLAKE3 of the secret, hex.
    pub hash: String,
    /// Whom, and until when.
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

/// Use a join token.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Join {
    /// BLAKE3 of its secret, hex.
    pub hash: String,
    /// Id of the credential that the newcomer gets.
    pub credential: String,
    /// Of a coordinator: where it is reached, `HOST:PORT`.
    pub address: Option<String>,
    /// What its program supports.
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

/// A coordinator has started, perhaps with another program or at another address.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetCoordinator {
    /// Its id.
    pub id: u64,
    /// Where it is reached, `HOST:PORT`.
    pub address: String,
    /// What its program supports.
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

/// Remove a coordinator that raft has already removed from its group.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RemoveCoordinator {
    /// Its id.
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

/// An operator has one coordinator go on alone: the majority is lost for good.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RecoverCluster {
    /// Which.
    pub survivor: u64,
    /// Why.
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

/// Apply the entries that follow by the rules of this feature level, which every coordinator supports.
///
/// What a command brings about must not depend on the program that applies it: a rule that changes takes effect by this
/// entry, at the same place of the log on every coordinator, and again when the log is replayed.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AdoptRules {
    /// The level.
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
    /// Node.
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

/// The newcomer, as an audit entry names it.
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
