//! Why an attempt does not start, and whose fault that is.

use agent_core::Observation;
use std::io;
use std::path::Path;

/// Why a workload could not be prepared or started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct LaunchFailure {
    /// For the user: value, limit, hint.
    pub message: String,
    /// Counts against the node (full disk, no engine), not against the user (no such command).
    pub node_fault: bool,
}

impl LaunchFailure {
    /// A fault of this node.
    pub fn node(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            node_fault: true,
        }
    }

    /// A fault of what was asked for.
    pub fn user(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            node_fault: false,
        }
    }

    /// The same, with what it is about in front.
    #[must_use]
    pub fn with_prefix(self, prefix: &str) -> Self {
        Self {
            message: format!("{prefix}: {}", self.message),
            ..self
        }
    }
}

impl From<LaunchFailure> for Observation {
    fn from(failure: LaunchFailure) -> Self {
        Self::LaunchFailed {
            message: failure.message,
            node_fault: failure.node_fault,
        }
    }
}

/// A failure of this node's disk, in words; a full disk says so.
pub fn storage_failure(path: &Path, error: &io::Error) -> LaunchFailure {
    let hint = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
            "; the node's disk is full: free some space under the agent's data folder"
        }
        _ => "",
    };
    LaunchFailure::node(format!("cannot write {}: {error}{hint}", path.display()))
}
