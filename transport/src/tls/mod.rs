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

pub use authority::{Authority, LIFETIME, Request};
pub use client::{client_config, joining_config, outside_config, plain_config};
pub use crypto::fingerprint;
pub use identity::{Certificate, Identity, public_server_config};
pub use replica::{replica_config, replica_name, replica_of_name};
pub use subject::{Party, SERVER_NAME, Subject};
