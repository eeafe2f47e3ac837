//! The cluster's keys, rotation of its certificate authority (CA), and recovery of administrator access.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The private keys that all coordinators share.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct ClusterKeys {
    /// Key material for secrets, upload receipts and run tokens.
    pub secrets_key: String,
    /// The certificate authority.
    pub ca: CaKeys,
}

/// A certificate authority with its private key.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CaKeys {
    /// Grows by one when a rotation begins, and when it finishes.
    pub generation: u64,
    /// Self-signed certificate (PEM).
    pub certificate: String,
    /// Private key (PEM).
    pub key: String,
    /// The CA that is being replaced, during a rotation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousCa>,
}

/// A certificate authority that is still trusted, but no longer signs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct PreviousCa {
    /// Its certificate (PEM).
    pub certificate: String,
    /// The new CA's certificate, signed by this CA (PEM).
    pub cross_signed: String,
}

/// The certificate authority, and the progress of its rotation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CaStatus {
    /// SHA-256 fingerprint of the CA that signs certificates.
    pub fingerprint: String,
    /// Its certificate (PEM).
    pub certificate: String,
    /// Whether the previous CA is still trusted.
    pub rotating: bool,
    /// Coordinators that may not have the new CA yet.
    pub pending_coordinators: Vec<u64>,
    /// Nodes that have not confirmed the new CA.
    pub pending_nodes: Vec<String>,
    /// Active runs whose own API calls trust only the previous CA.
    pub pending_runs: Vec<String>,
}

/// Request to stop trusting the previous certificate authority.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FinishRotation {
    /// Finish although coordinators, nodes or runs are pending.
    #[serde(default)]
    pub force: bool,
}

/// Whom a node trusts, and where it connects.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct NodeTrust {
    /// Certificates of the trusted CAs (PEM).
    pub authority: String,
    /// Addresses of all coordinators, by id.
    pub coordinators: BTreeMap<u64, String>,
}

/// Request for an administrator token by somebody who can read a coordinator's data folder.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AdminTokenRequest {
    /// User of the token.
    pub user: String,
    /// BLAKE3 hash of the token's secret, which the caller generates.
    pub hash: String,
    /// Keyed hash of both fields. A standalone coordinator requires it instead of a certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<String>,
}
