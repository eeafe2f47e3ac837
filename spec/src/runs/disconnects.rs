//! What happens to a run when its node has been out of contact for so long that the node's lease expires.

use crate::InvalidValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Behaviour of a run when its node disconnects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DisconnectSpec {
    /// `fence`: stop the run and restart it on another node. `keep`: leave it running, and do not reschedule it until
    /// the node reconnects or is declared lost. `wait`: stop the run and restart it on the same node.
    pub mode: String,
    /// With `wait`: time after which the run restarts on another node. Default: one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// Behaviour of a run when its node disconnects.
///
/// A run is never rescheduled while its old attempt may still be running, because two concurrent attempts would
/// overwrite each other's checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDisconnect {
    /// The node stops the run before its lease expires, and the run restarts elsewhere.
    #[default]
    Fence,
    /// The run continues, and is not rescheduled until the node reconnects or is declared lost.
    Keep,
    /// Like `Fence`, but the run restarts on the same node, to reuse data on its local disks.
    Wait {
        /// Time to wait for the node before restarting elsewhere.
        for_ms: u64,
    },
}

impl OnDisconnect {
    /// Default wait for a disconnected node. An hour is enough for a slow reboot, or for an operator to respond.
    pub const DEFAULT_WAIT_MS: u64 = 3_600_000;

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn from_wire(wire: DisconnectSpec) -> Result<Self, InvalidValue> {
        match (wire.mode.as_str(), wire.wait_ms) {
            ("fence", None) => Ok(Self::Fence),
            ("keep", None) => Ok(Self::Keep),
            ("wait", wait_ms) => Ok(Self::Wait {
                for_ms: wait_ms.unwrap_or(Self::DEFAULT_WAIT_MS),
            }),
            ("fence" | "keep", Some(_)) => Err(InvalidValue::new(format!(
                "wait_ms cannot be used with disconnect mode {}",
                wire.mode
            ))
            .allowed("wait_ms only with mode wait")),
            (other, _) => Err(
                InvalidValue::new(format!("unknown disconnect mode {other:?}"))
                    .allowed("fence, keep, wait"),
            ),
        }
    }

    pub(crate) fn to_wire(self) -> Option<DisconnectSpec> {
        let (mode, wait_ms) = match self {
            Self::Fence => return None,
            Self::Keep => ("keep", None),
            Self::Wait { for_ms } => ("wait", Some(for_ms)),
        };
        Some(DisconnectSpec {
            mode: mode.to_owned(),
            wait_ms,
        })
    }
}
