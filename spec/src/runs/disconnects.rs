//! What happens to a run when the lease of its node expires.

use crate::InvalidValue;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What to do with a run whose node has lost the connection.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DisconnectSpec {
    /// `fence`: the node stops the run, and it starts on another one. `keep`: the run continues on the node, and starts
    /// nowhere else until the node is back or given up. `wait`: the node stops the run, and it starts there again.
    pub mode: String,
    /// With `wait`: time after which it starts on another node. Absent: one hour.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wait_ms: Option<u64>,
}

/// What a run asks for when its node is cut off.
///
/// Two questions are in it: whether the attempt goes on there, and whether the run starts elsewhere. No to
/// the first and yes to the second is `Fence`, the other way round is `Keep`, and no to both is `Wait`. Yes
/// to both is left out, unlike in schedulers that keep services up: two attempts of a run would live at
/// once, and write over each other's checkpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum OnDisconnect {
    /// Its node stops it before the lease ends, then it starts elsewhere.
    #[default]
    Fence,
    /// It goes on where it is, and starts nowhere else until the node is heard again or given up.
    Keep,
    /// Its node stops it as with `Fence`, and it starts there again: what it left on the node's disks
    /// matters to it.
    Wait {
        /// How long it waits for the node before it starts elsewhere, in milliseconds.
        for_ms: u64,
    },
}

impl OnDisconnect {
    /// How long a run waits for its node unless told otherwise: a reboot with a check of its disks takes
    /// minutes, and who was called at night an hour.
    pub const DEFAULT_WAIT_MS: u64 = 3_600_000;

    /// Whether it is what a run gets that asks for nothing.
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
