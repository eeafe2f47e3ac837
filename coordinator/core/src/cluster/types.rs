//! Coordinators, join tokens and credentials.

use platform_spec::{BucketRecord, NodeName};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub const MAX_JOIN_TOKEN_TTL_US: u64 = 3_600 * 1_000_000;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Cluster {
    /// Feature level that all coordinators support.
    pub feature_level: u32,
    /// Last assigned coordinator id. Ids are never reused.
    pub last_coordinator: u64,
    /// The bucket for files. Without one, they are stored on the coordinators' disks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bucket: Option<BucketRecord>,
    /// Coordinators by id. Empty in standalone mode.
    pub coordinators: BTreeMap<u64, Coordinator>,
    /// Unused join tokens, by the BLAKE3 of their secret.
    pub join_tokens: BTreeMap<String, JoinToken>,
    /// The coordinator or agent that holds each credential, by credential ID. A credential not listed here is revoked.
    pub credentials: BTreeMap<String, CredentialHolder>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca: Option<RotatedCa>,
}

/// The certificate authority, once it has been rotated. The first one exists only in the data folders.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct RotatedCa {
    pub generation: u64,
    /// Log index of the change.
    pub index: u64,
    /// Certificates and private key, encrypted like a secret.
    pub sealed: Vec<u8>,
    /// When each node confirmed that it uses this CA.
    pub confirmed_us: BTreeMap<NodeName, u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Coordinator {
    /// Address for peers, agents and clients: `HOST:PORT`.
    pub address: String,
    /// Highest supported feature level.
    pub feature_level: u32,
    pub joined_us: u64,
}

/// A single-use token for joining the cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinToken {
    /// Public id, shown in listings.
    pub id: String,
    /// The party that may use the token.
    pub joiner: Joiner,
    pub expires_us: u64,
}

/// Who may use a join token: a coordinator, or the agent of a specific node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Joiner {
    Coordinator,
    Agent { node: NodeName },
}

/// The coordinator or agent that a credential authenticates.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CredentialHolder {
    Coordinator { id: u64 },
    Agent { node: NodeName },
}

impl Cluster {
    /// Whether every coordinator supports this feature level.
    pub fn supports(&self, level: u32) -> bool {
        self.coordinators.is_empty() || self.feature_level >= level
    }

    /// Whether `credential` belongs to the given coordinator or agent.
    pub fn is_credential_of(&self, credential: &str, holder: &CredentialHolder) -> bool {
        self.credentials.get(credential) == Some(holder)
    }
}
