//! Exceptions to container isolation that a tenant can be granted.

use serde::{Deserialize, Serialize};

/// A relaxation of the default container isolation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Exception {
    /// Writable root file system. Changes are discarded with the container.
    WritableRoot,
    /// Host networking instead of a private network.
    HostNetwork,
    /// No limit on the number of processes.
    ManyProcesses,
    /// Access to the node's InfiniBand adapters, with unlimited locked memory.
    Infiniband,
}

impl Exception {
    pub const ALL: [Self; 4] = [
        Self::WritableRoot,
        Self::HostNetwork,
        Self::ManyProcesses,
        Self::Infiniband,
    ];

    /// Returns the kebab-case name, such as `writable-root`.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::WritableRoot => "writable-root",
            Self::HostNetwork => "host-network",
            Self::ManyProcesses => "many-processes",
            Self::Infiniband => "infiniband",
        }
    }

    pub fn parse(text: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|exception| exception.as_str() == text)
    }
}
