//! Errors at start-up and shutdown.

use coordinator_driver::storage::StoreError;
use coordinator_services::credentials::member;
use coordinator_services::private_files::FileError;
use std::net::SocketAddr;

/// Why a coordinator could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// It would have been reachable from other machines, in clear text.
    #[error(
        "cannot listen on {address}: it is not a loopback address, and only cluster members use TLS"
    )]
    NotLoopback {
        /// Asked for.
        address: SocketAddr,
    },
    /// The port is taken, or may not be used.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Asked for.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// A file or folder of its own.
    #[error(transparent)]
    File(#[from] FileError),
    /// The replicated log.
    #[error("failed to open the Raft log: {0}")]
    Log(#[from] StoreError),
    /// The tracking store.
    #[error("failed to open the tracking store: {0}")]
    Tracking(#[from] coordinator_tracking::TrackingError),
    /// The artifact store.
    #[error("failed to open the artifact store: {0}")]
    Blobs(#[from] coordinator_tracking::BlobError),
    /// Its standing in a cluster.
    #[error(transparent)]
    Member(#[from] Box<member::MemberError>),
    /// It could not become ready.
    #[error("failed to start the coordinator: {0}")]
    Start(String),
}
