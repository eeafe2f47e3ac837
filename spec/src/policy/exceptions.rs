//! Exceptions to container isolation that a tenant can be granted.

use serde::{Deserialize, Serialize};

/// A way in which a container is less closed than by default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Exception {
    /// The files of its image can be changed; what is written there is gone with it.
    WritableRoot,
    /// It has the node's network instead of one of its own.
    HostNetwork,
    /// As many processes as the node can bear.
    ManyProcesses,
    /// The node's InfiniBand adapters, with as much memory locked as they ask for.
    Infiniband,
}

impl Exception {
    /// Every one.
    pub const ALL: [Self; 4] = [
        Self::WritableRoot,
        Self::HostNetwork,
        Self::ManyProcesses,
        Self::Infiniband,
    ];

    /// `writable-root`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::WritableRoot => "writable-root",
            Self::HostNetwork => "host-network",
            Self::ManyProcesses => "many-processes",
            Self::Infiniband => "infiniband",
        }
    }

    /// Reads [`Self::as_str`].
    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|exception| exception.as_str() == text)
    }
}
