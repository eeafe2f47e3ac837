//! Records on their way to the ledger database.

use crate::state::{Applied, Event, Outcome, State};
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

impl Applied for KeepTraffic {
    fn feature_level(&self) -> u32 {
        DEPLOYMENTS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.keep(self.rows.iter().cloned().map(OutboxBody::Traffic)))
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

impl Applied for KeepOffPlatform {
    fn feature_level(&self) -> u32 {
        OFF_PLATFORM_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        Ok(state.keep(self.rows.iter().cloned().map(OutboxBody::OffPlatform)))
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

impl Applied for AcknowledgeOutbox {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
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

impl Applied for KeepDecisions {
    fn apply(&self, state: &mut State, _actor: &str) -> Outcome {
        let decisions = self.decisions.iter().cloned().map(Box::new);
        Ok(state.keep(decisions.map(OutboxBody::Decision)))
    }

    fn subject(&self, _events: &[Event]) -> String {
        "decisions".to_owned()
    }
}
