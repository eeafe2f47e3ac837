//! The settings of a gateway, and their defaults.

use crate::error::GatewayError;
use crate::runtime::threads;
use platform_transport::Certificate;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::time::Duration;

/// How a gateway runs.
#[derive(Debug, Clone)]
pub struct GatewayConfig {
    /// Where to listen; loopback only, but with a certificate.
    pub listen: SocketAddr,
    /// Where the coordinator answers; several of a cluster are separated by commas.
    pub coordinator_url: String,
    /// Certificate of the cluster's authority, PEM, where the coordinator answers by TLS.
    pub ca_pem: Option<String>,
    /// Token of role `gateway`.
    pub token: String,
    /// Where people reach it, when that is not the address that it listens on.
    pub public_url: Option<String>,
    /// What callers are shown, where they come by TLS.
    pub certificate: Option<Certificate>,
    /// Requests that each tenant may send a second; absent: as many as it likes.
    pub requests_per_second: Option<NonZeroU32>,
    /// Largest body of a request.
    pub max_body_bytes: u64,
    /// Requests in progress at once; more are refused. By default as many as there can be connections, which only
    /// HTTP/2 can exceed.
    pub max_requests: u32,
    /// A connection is closed when its caller has neither sent a request nor read an answer for so long.
    pub idle_timeout: Duration,
    /// A replica that says nothing for so long has failed.
    pub response_timeout: Duration,
    /// How long to serve on after the stop signal, for whoever chooses gateways by `GET /healthz` to notice.
    pub linger: Duration,
    /// How long requests that are under way then may take to end.
    pub drain_timeout: Duration,
}

impl GatewayConfig {
    /// With the usual bounds.
    pub fn new(listen: SocketAddr, coordinator_url: String, token: String) -> Self {
        Self {
            listen,
            coordinator_url,
            ca_pem: None,
            token,
            public_url: None,
            certificate: None,
            requests_per_second: None,
            max_body_bytes: 64 << 20,
            max_requests: max_connections(),
            idle_timeout: Duration::from_secs(60),
            response_timeout: Duration::from_secs(60),
            linger: Duration::ZERO,
            drain_timeout: Duration::from_secs(30),
        }
    }
}

/// Whether a gateway may listen there.
///
/// # Errors
///
/// Others could read tokens on their way.
pub fn check_address(address: SocketAddr, has_certificate: bool) -> Result<(), GatewayError> {
    if has_certificate || address.ip().is_loopback() {
        return Ok(());
    }
    Err(GatewayError::NotLoopback { address })
}

/// Files that are no connection of a caller or its replica.
const RESERVED_FDS: u64 = 128;

/// Files of a runtime: for polling, for being woken, for signals.
const FDS_PER_THREAD: u64 = 4;

/// Each costs some 20 KiB.
const MAX_CONNECTIONS: u64 = 20_000;

/// How many callers can be served at once: each may need a line to a replica, and without one the replica
/// would be blamed.
pub fn max_connections() -> u32 {
    let fd_limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let fd_limit = fd_limit.current.unwrap_or(u64::MAX);
    let reserved = RESERVED_FDS + FDS_PER_THREAD * threads::count() as u64;
    let limit = (fd_limit.saturating_sub(reserved) / 2).clamp(1, MAX_CONNECTIONS);
    u32::try_from(limit).unwrap_or(u32::MAX)
}
