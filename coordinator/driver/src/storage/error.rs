//! Errors of the Raft log and its snapshots.

use coordinator_replica::CodecError;
use std::io;
use std::path::Path;

#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The disk is full. Nothing was written, and the write can be retried.
    #[error("disk full: {0}")]
    Full(String),
    /// Previously synced data is missing or unreadable.
    #[error(
        "the raft log at {path} is damaged: {reason}; stopping to avoid losing acknowledged commands: \
         restore this member's folder from a backup, or rebuild it from the other members"
    )]
    Damaged {
        /// Path of the corrupt file or folder.
        path: String,
        reason: String,
    },
    /// A record has an unsupported version or cannot be decoded.
    #[error("{path}: {source}")]
    Codec { path: String, source: CodecError },
    /// Reading or writing failed.
    #[error("{path}: {source}")]
    Io { path: String, source: io::Error },
    #[error("raft log at {path}: {reason}")]
    Log { path: String, reason: String },
}

impl StoreError {
    pub(super) fn io(path: &Path, source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::StorageFull {
            return Self::Full(format!("{}: {source}", path.display()));
        }
        Self::Io {
            path: path.display().to_string(),
            source,
        }
    }
}
