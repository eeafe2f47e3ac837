//! Records on their way to the ledger database.

use crate::state::{ApplyResult, CommandHandler, Event, State};
use platform_spec::{
    DEPLOYMENTS_LEVEL, Decision, OFF_PLATFORM_LEVEL, OffPlatformRow, OutboxBody, TrafficRow,
};
use serde::{Deserialize, Serialize};

/// Send the request counts of served models to the ledger database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeepTraffic {
    /// By version.
    pub rows: Vec<TrafficRow>,
}

impl CommandHandler for KeepTraffic {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.export_records(self.rows.iter().cloned().map(OutboxBody::Traffic)))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "traffic".to_owned()
    }
}

/// Send to the ledger database what used a node's devices without the platform.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeepOffPlatform {
    /// By user and command.
    pub rows: Vec<OffPlatformRow>,
}

impl CommandHandler for KeepOffPlatform {
    fn feature_level(&self) -> u32 {
        OFF_PLATFORM_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.export_records(self.rows.iter().cloned().map(OutboxBody::OffPlatform)))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "off-platform".to_owned()
    }
}

/// The tracking store holds every outbox record up to this one.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct AcknowledgeOutbox {
    /// Sequence.
    pub through: u64,
}

impl CommandHandler for AcknowledgeOutbox {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        Ok(state.acknowledge_outbox(self.through))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "outbox".to_owned()
    }
}

/// Send decisions of the scheduler to the ledger database.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct KeepDecisions {
    /// In order.
    pub decisions: Vec<Decision>,
}

impl CommandHandler for KeepDecisions {
    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let decisions = self.decisions.iter().cloned().map(Box::new);
        Ok(state.export_records(decisions.map(OutboxBody::Decision)))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "decisions".to_owned()
    }
}
