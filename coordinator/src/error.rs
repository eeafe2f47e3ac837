//! Errors at start-up and shutdown.

use coordinator_driver::storage::StoreError;
use coordinator_services::credentials::member;
use coordinator_services::private_files::FileError;
use std::net::SocketAddr;

/// Why a coordinator could not start or had to stop.
#[derive(Debug, thiserror::Error)]
pub enum CoordinatorError {
    /// A standalone coordinator would be reachable from other machines without TLS.
    #[error(
        "cannot listen on {address}: it is not a loopback address, and a standalone coordinator has no TLS"
    )]
    NotLoopback { address: SocketAddr },
    #[error("cannot listen on {address}: {source}")]
    Listen {
        address: SocketAddr,
        source: std::io::Error,
    },
    /// Accessing the data folder failed.
    #[error(transparent)]
    File(#[from] FileError),
    #[error("failed to open the Raft log: {0}")]
    Log(#[from] StoreError),
    #[error("failed to open the tracking store: {0}")]
    Tracking(#[from] coordinator_tracking::TrackingError),
    #[error("failed to open the artifact store: {0}")]
    Blobs(#[from] coordinator_tracking::BlobError),
    /// Loading the cluster membership failed.
    #[error(transparent)]
    Member(#[from] Box<member::MemberError>),
    /// Another start-up step failed.
    #[error("failed to start the coordinator: {0}")]
    Start(String),
}
