//! Rotation of the certificate authority (CA). The log carries the new CA to every coordinator.

use super::types::RotatedCa;
use crate::state::{ApplyResult, CommandHandler, Event, State};
use coordinator_admission::{Rejection, RejectionKind};
use platform_spec::{NodeName, OPERATIONS_LEVEL};
use serde::{Deserialize, Serialize};

/// Begin or finish a rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SetCa {
    pub generation: u64,
    pub fingerprint: String,
    pub is_rotating: bool,
    pub sealed: Vec<u8>,
}

impl CommandHandler for SetCa {
    fn feature_level(&self) -> u32 {
        OPERATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let current = state.cluster.ca.as_ref();
        if current.is_some_and(|ca| ca.generation >= self.generation) {
            let message = "the CA was changed concurrently";
            return Err(Rejection::new(RejectionKind::Conflict, message));
        }
        state.cluster.ca = Some(RotatedCa {
            generation: self.generation,
            index: state.index,
            sealed: self.sealed.clone(),
            confirmed_us: Default::default(),
        });
        Ok(vec![Event::ClusterChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.fingerprint.clone()
    }
}

/// Record that a node has stored the new CA and a certificate from it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ConfirmCa {
    pub node: NodeName,
}

impl CommandHandler for ConfirmCa {
    fn feature_level(&self) -> u32 {
        OPERATIONS_LEVEL
    }

    fn apply(&self, state: &mut State, _actor: &str) -> ApplyResult {
        let ca = state.cluster.ca.get_or_insert_default();
        ca.confirmed_us.insert(self.node.clone(), state.time_us);
        Ok(vec![Event::ClusterChanged])
    }

    fn subject(&self, _events: &[Event]) -> String {
        self.node.to_string()
    }
}
