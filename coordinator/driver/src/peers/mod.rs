//! The wire between coordinators: raft's messages out by one task for each peer, in by a gRPC service.
//!
//! Losing messages is allowed, waiting for a peer is not: the driver hands them over and goes on. What
//! this module deliberately lacks: any opinion on who belongs to the group, which is raft's, and on who
//! may speak, which is the certificate's and the state's.

mod client;
pub mod inventory;
pub mod protocol;
mod service;

pub use client::Peers;
pub use service::PeerServer;
