//! Limits and headers that both ends of the peer protocol use.

/// Largest message between peers: raft cuts batches of entries at 1 MiB, and one entry has at most 4.
pub const MAX_MESSAGE_BYTES: usize = 16 * 1024 * 1024;

/// Of a snapshot at a time.
pub(crate) const SNAPSHOT_CHUNK_BYTES: usize = 256 * 1024;

/// Response header of `GetBlob` with the size in bytes.
pub const BLOB_SIZE_HEADER: &str = "blob-size";
