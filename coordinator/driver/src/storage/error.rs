//! Errors of the Raft log and its snapshots.

use coordinator_replica::CodecError;
use std::io;
use std::path::Path;

/// Why the disk could not serve.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// No space left; nothing of the write remains, and it may be tried again when space returns.
    #[error("disk full: {0}")]
    Full(String),
    /// What was once durable is not there any more, or not readable.
    #[error(
        "the raft log at {path} is damaged: {reason}; stopping to avoid losing acknowledged commands: \
         restore this member's folder from a backup, or rebuild it from the other members"
    )]
    Damaged {
        /// Folder.
        path: String,
        /// What is wrong.
        reason: String,
    },
    /// A record of another version, or undecodable.
    #[error("{path}: {source}")]
    Codec {
        /// File or folder.
        path: String,
        /// Why.
        source: CodecError,
    },
    /// Reading or writing failed.
    #[error("{path}: {source}")]
    Io {
        /// File or folder.
        path: String,
        /// Why.
        source: io::Error,
    },
    /// The log library's own refusal.
    #[error("raft log at {path}: {reason}")]
    Log {
        /// Folder.
        path: String,
        /// Why.
        reason: String,
    },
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
