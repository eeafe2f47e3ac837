//! The wire between coordinators: raft's messages out by one task for each peer, in by a gRPC service.
//!
//! Losing messages is allowed, waiting for a peer is not: the driver hands them over and goes on. What
//! this module deliberately lacks: any opinion on who belongs to the group, which is raft's, and on who
//! may speak, which is the certificate's and the state's.

pub mod inventory;
mod sending;
mod service;

pub use sending::Peers;
pub use service::PeerMessages;

/// Largest message between peers: raft cuts batches of entries at 1 MiB, and one entry has at most 4.
pub const LARGEST_MESSAGE_BYTES: usize = 16 * 1024 * 1024;
/// Of a snapshot at a time.
const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;
/// Response header of `GetBlob` with the size in bytes.
pub const BLOB_SIZE_HEADER: &str = "blob-size";
