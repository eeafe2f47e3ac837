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
    pub authority: Option<String>,
    /// Token of role `gateway`.
    pub token: String,
    /// Where people reach it, when that is not the address that it listens on.
    pub public_url: Option<String>,
    /// What callers are shown, where they come by TLS.
    pub certificate: Option<Certificate>,
    /// Requests that each tenant may send a second; absent: as many as it likes.
    pub requests_per_second: Option<NonZeroU32>,
    /// Largest body of a request.
    pub largest_body_bytes: u64,
    /// Requests in progress at once; more are refused. By default as many as there can be connections, which only
    /// HTTP/2 can exceed.
    pub most_requests: u32,
    /// A connection is closed when its caller has neither sent a request nor read an answer for so long.
    pub quiet_for: Duration,
    /// A replica that says nothing for so long has failed.
    pub answer_within: Duration,
    /// How long to serve on after the stop signal, for whoever chooses gateways by `GET /healthz` to notice.
    pub linger: Duration,
    /// How long requests that are under way then may take to end.
    pub stop_within: Duration,
}

impl GatewayConfig {
    /// With the usual bounds.
    pub fn new(listen: SocketAddr, coordinator_url: String, token: String) -> Self {
        Self {
            listen,
            coordinator_url,
            authority: None,
            token,
            public_url: None,
            certificate: None,
            requests_per_second: None,
            largest_body_bytes: 64 << 20,
            most_requests: most_connections(),
            quiet_for: Duration::from_secs(60),
            answer_within: Duration::from_secs(60),
            linger: Duration::ZERO,
            stop_within: Duration::from_secs(30),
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
const OTHER_FILES: u64 = 128;

/// Files of a runtime: for polling, for being woken, for signals.
const FILES_OF_A_THREAD: u64 = 4;

/// Each costs some 20 KiB.
const MOST_CONNECTIONS: u64 = 20_000;

/// How many callers can be served at once: each may need a line to a replica, and without one the replica
/// would be blamed.
pub fn most_connections() -> u32 {
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    let files = files.current.unwrap_or(u64::MAX);
    let others = OTHER_FILES + FILES_OF_A_THREAD * threads::count() as u64;
    let most = (files.saturating_sub(others) / 2).clamp(1, MOST_CONNECTIONS);
    u32::try_from(most).unwrap_or(u32::MAX)
}
