//! Limits and headers that both ends of the peer protocol use.

/// Maximum peer message size. Raft limits a batch of entries to 1 MiB, and a single entry to 4 MiB.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

/// Response header of `GetBlob` with the size in bytes.
pub const BLOB_SIZE_HEADER: &str = "blob-size";
