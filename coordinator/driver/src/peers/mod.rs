//! Raft transport between coordinators: one sending task per peer, and a gRPC service for incoming messages.
//!
//! The transport may drop messages but never blocks the driver. Raft decides group membership. Certificates and the
//! replicated state decide which peers are authorised.

mod client;
pub mod inventory;
pub mod protocol;
mod service;
mod sweep;

pub use client::Peers;
pub use service::PeerServer;
pub use sweep::sweep_disk;
