//! TLS between coordinators, agents and clients, and the certificates behind it.
//!
//! A cluster has an authority of its own, made with its first coordinator. It signs certificates for
//! coordinators and agents, which live for a day and are renewed at half of it. A certificate names its
//! holder in a URI: `platform://coordinator/2/CREDENTIAL` or `platform://agent/NODE/CREDENTIAL`;
//! whether the credential still holds is for the replicated state to say, so that a revocation does
//! not wait for a certificate's end.
//!
//! Servers are always asked for by one name, [`SERVER_NAME`], which only coordinators get: a client
//! trusts "a coordinator of this cluster" at whatever address it answers, also through a tunnel.
//!
//! Gateways get certificates for their tokens (`platform://gateway/USER/TOKEN`) and show them to nodes, each of
//! which answers for its own replicas. Within a machine there is a shorter way: a replica's socket.
//!
//! Deliberately lacks any file, and any server.

mod authority;
mod client;
mod identity;
mod join;
mod local;
mod replica;
mod strangers;
mod subject;
mod verifier;

pub use authority::{Authority, LIFETIME, Request};
pub use client::{
    Connector, client_config, connector, joining_config, outside_config, plain_config,
};
pub use identity::{Certificate, Identity, public_server_config};
pub use join::{CallError, JoinToken, call, join};
pub use local::{causes, connect_locally, root_cause, was_left_unread};
pub use replica::{replica_config, replica_name, replica_of_name};
pub use strangers::{Stranger, Strangers};
pub use subject::{Party, Subject};

use std::sync::Arc;

/// The name for which clients ask, whatever the address.
pub const SERVER_NAME: &str = "coordinator.platform.internal";

/// Why a certificate, key or connection could not be made.
#[derive(Debug, thiserror::Error)]
pub enum TransportError {
    /// Making or signing a certificate.
    #[error("certificate: {0}")]
    Certificate(#[from] rcgen::Error),
    /// A certificate, key or name that TLS does not take.
    #[error("TLS: {0}")]
    Tls(#[from] rustls::Error),
    /// Something that is no certificate of ours.
    #[error("{0}")]
    Malformed(String),
}

/// The cryptography of every connection.
#[allow(
    deprecated,
    reason = "post-quantum key agreement needs aws-lc, which needs cmake to build"
)]
fn provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// SHA-256 of a certificate in hexadecimal: by it people and join tokens name an authority.
pub fn fingerprint(certificate_der: &[u8]) -> String {
    use sha2::Digest as _;
    let digest = sha2::Sha256::digest(certificate_der);
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}
