//! Commands that register and manage nodes.

use super::types::AgentIdentity;
use crate::audit::Record;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::NodeDescription;
use platform_spec::{
    ACTUAL_END_TIME_LEVEL, AGENT_KEYS_LEVEL, Epoch, GANG_NETWORKS_LEVEL, LOCALITY_LEVEL, NodeName,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Bind the name of a node to the agent that is about to register with it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct BindAgent {
    pub node: NodeName,
    pub agent: AgentIdentity,
}

impl CommandHandler for BindAgent {
    fn feature_level(&self) -> u32 {
        AGENT_KEYS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.bind_agent(&self.node, &self.agent)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("credential", &self.agent.credential)
    }
}

/// Advance the epoch counter after a restore from backup, when an agent has seen a later epoch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PassEpoch {
    /// Latest epoch that the agent has seen.
    pub epoch: Epoch,
}

impl CommandHandler for PassEpoch {
    fn feature_level(&self) -> u32 {
        AGENT_KEYS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.advance_epoch(self.epoch)
    }

    fn subject(&self, _events: &[Event]) -> String {
        format!("epoch-{}", self.epoch.0)
    }
}

/// Register a node when its agent opens a session.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RegisterNode {
    pub description: Box<NodeDescription>,
}

impl CommandHandler for RegisterNode {
    fn feature_level(&self) -> u32 {
        match (self.description.address, self.description.gang_address) {
            (Some(_), _) => LOCALITY_LEVEL,
            (None, Some(_)) => GANG_NETWORKS_LEVEL,
            (None, None) => 1,
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.register_node(&self.description)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.description.name.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("pool", &self.description.pool)
            .with("devices", &self.description.devices.len())
            .with("boot", &self.description.boot_id)
    }
}

/// Declare a node lost: its agent was silent for longer than its lease and the safety margin.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct LoseNode {
    pub node: NodeName,
    /// If this leader never heard from the node, the time of the cluster's last activity before the outage. The node's
    /// runs are charged only up to this time, because it is unknown when they really ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since_us: Option<u64>,
}

impl CommandHandler for LoseNode {
    fn feature_level(&self) -> u32 {
        if self.silent_since_us.is_some() {
            ACTUAL_END_TIME_LEVEL
        } else {
            1
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.mark_node_lost(&self.node, self.silent_since_us)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}

/// Record an operator's confirmation that nothing is running on a lost node, so that its runs can start elsewhere.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct GiveUp {
    pub node: NodeName,
    pub reason: String,
    /// When the node was lost. Runs that still hold devices on the node are charged up to this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub silent_since_us: Option<u64>,
}

impl CommandHandler for GiveUp {
    fn feature_level(&self) -> u32 {
        if self.silent_since_us.is_some() {
            ACTUAL_END_TIME_LEVEL
        } else {
            1
        }
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.give_up_node(&self.node, &self.reason, self.silent_since_us)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Stop placing new runs on a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Cordon {
    pub node: NodeName,
    pub reason: String,
}

impl CommandHandler for Cordon {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.cordon(&self.node, &self.reason)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("reason", &self.reason)
    }
}

/// Place runs on a node again.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Uncordon {
    pub node: NodeName,
}

impl CommandHandler for Uncordon {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.uncordon(&self.node)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}

/// Cordon a node, and stop the runs that have not ended there by a deadline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Drain {
    pub node: NodeName,
    pub reason: String,
    /// How long the node's runs may continue before they are stopped.
    pub grace_ms: u64,
}

impl CommandHandler for Drain {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.drain(&self.node, &self.reason, self.grace_ms)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default()
            .with("reason", &self.reason)
            .with("grace_ms", &self.grace_ms)
    }
}

/// Evict the remaining runs from a draining node after its deadline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Evict {
    pub node: NodeName,
}

impl CommandHandler for Evict {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.evict(&self.node)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}

/// Record the container images cached on a node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NoteImages {
    pub node: NodeName,
    pub images: BTreeSet<String>,
}

impl CommandHandler for NoteImages {
    fn feature_level(&self) -> u32 {
        LOCALITY_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        state.record_images(&self.node, &self.images)
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }

    fn record(&self, _state: &State) -> Record {
        Record::default().with("images", &self.images.len())
    }
}
