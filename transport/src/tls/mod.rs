//! Cluster-internal TLS and certificates.
//!
//! The first coordinator creates the cluster's CA. Certificates are valid for a day and renewed halfway through. Each
//! names its holder in a URI: `platform://coordinator/2/CREDENTIAL` or `platform://agent/NODE/CREDENTIAL`. The
//! credential is checked against the replicated state, so revocation takes effect before the certificate expires.
//!
//! Clients always request [`SERVER_NAME`], which is only issued to coordinators. They can therefore verify a
//! coordinator at any address, even through a tunnel.
//!
//! Gateways exchange their token for a certificate (`platform://gateway/USER/TOKEN`) and present it to nodes, which
//! proxy to their own replicas. Local replicas are reached directly over a Unix socket.

mod authority;
mod client;
mod crypto;
mod expiry;
mod identity;
mod replica;
mod subject;
mod verifier;

pub use authority::{CERTIFICATE_LIFETIME, CertificateAuthority, SigningRequest};
pub use client::{
    anonymous_client_config, client_config, external_client_config, pinned_client_config,
};
pub use crypto::fingerprint;
pub use expiry::{EXPIRY_METRIC, expiry_seconds};
pub use identity::{Certificate, Identity, public_server_config};
pub use replica::{replica_config, replica_from_sni, replica_name};
pub use subject::{Party, SERVER_NAME, Subject};
