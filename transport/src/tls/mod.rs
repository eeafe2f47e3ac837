//! TLS within a cluster, and the certificates behind it.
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

mod authority;
mod client;
mod crypto;
mod identity;
mod replica;
mod subject;
mod verifier;

pub use authority::{CERTIFICATE_LIFETIME, CertificateAuthority, SigningRequest};
pub use client::{
    anonymous_client_config, client_config, external_client_config, pinned_client_config,
};
pub use crypto::fingerprint;
pub use identity::{Certificate, Identity, public_server_config};
pub use replica::{replica_config, replica_from_sni, replica_name};
pub use subject::{Party, SERVER_NAME, Subject};
