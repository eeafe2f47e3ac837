//! Who belongs to the cluster: its coordinators, and by which credentials coordinators and agents are
//! known.

use platform_spec::NodeName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The longest that a join token may wait for its use.
pub const MAX_JOIN_TOKEN_TTL_US: u64 = 3_600 * 1_000_000;

/// Everybody who belongs to it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Cluster {
    /// What all coordinators support.
    pub feature_level: u32,
    /// The newest id given to a coordinator; none is given twice.
    pub last_coordinator: u64,
    /// Coordinators by id; none where one serves alone on its own machine.
    pub coordinators: BTreeMap<u64, Coordinator>,
    /// Unused join tokens, by the BLAKE3 of their secret.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// Who holds which credential, by its id. One that is not here is revoked.
    pub credentials: BTreeMap<String, CredentialHolder>,
}

/// One coordinator.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinator {
    /// Where the others, agents and clients reach it: `HOST:PORT`.
    pub address: String,
    /// What its program supports.
    pub feature_level: u32,
    /// When it joined.
    pub joined_us: u64,
}

/// Lets one party in, once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Shown in lists.
    pub id: String,
    /// Whom it lets in.
    pub joiner: Joiner,
    /// When it ends.
    pub expires_us: u64,
}

/// Whom a join token lets in.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Joiner {
    /// One more coordinator.
    Coordinator,
    /// The agent of this node.
    Agent {
        /// Node.
        node: NodeName,
    },
}

/// Whom a credential speaks for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CredentialHolder {
    /// A coordinator.
    Coordinator {
        /// Its id.
        id: u64,
    },
    /// An agent.
    Agent {
        /// Its node.
        node: NodeName,
    },
}

impl Cluster {
    /// Whether every coordinator supports what came with this feature level.
    pub fn supports(&self, level: u32) -> bool {
        self.coordinators.is_empty() || self.feature_level >= level
    }

    /// Whether this credential is this party's.
    pub fn is_credential_of(&self, credential: &str, holder: &CredentialHolder) -> bool {
        self.credentials.get(credential) == Some(holder)
    }
}
