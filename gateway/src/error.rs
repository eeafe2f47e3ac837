//! Errors that keep a gateway from starting.

use std::net::SocketAddr;

/// Why a gateway does not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// Others could read tokens on their way.
    #[error(
        "{address} is not a loopback address, and without a certificate tokens would be sent in the clear"
    )]
    NotLoopback {
        /// Asked for.
        address: SocketAddr,
    },
    /// The port is taken, or not ours.
    #[error("cannot listen on {address}: {source}")]
    Listen {
        /// Asked for.
        address: SocketAddr,
        /// Why.
        source: std::io::Error,
    },
    /// It cannot be asked at all.
    #[error("invalid settings for the coordinator at {url}: {reason}")]
    Coordinator {
        /// Given.
        url: String,
        /// Why.
        reason: String,
    },
    /// It does not belong to its key, or is none.
    #[error("failed to load the TLS certificate: {0}")]
    Certificate(#[from] platform_transport::TransportError),
    /// The process may have no more threads or files.
    #[error("cannot start the gateway's threads: {0}")]
    Threads(std::io::Error),
    /// The kernel gave no randomness.
    #[error("failed to generate a random gateway id: {0}")]
    Randomness(getrandom::Error),
}
