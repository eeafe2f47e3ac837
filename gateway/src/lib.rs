//! The gateway: an HTTP proxy in front of served models.
//!
//! `POST /NAME` asks the versions that take production traffic, by their weights; `/NAME/vN` asks one version.
//! Replicas are where the coordinator's newest table says; while it is away, the last one holds. [`core`]
//! decides, and knows neither time nor sockets; the rest moves bytes, on one thread for each processor.
//!
//! Callers speak HTTP/1.1, or HTTP/2 if they ask for it in the TLS handshake. Replicas always get HTTP/1.1.
//!
//! Deliberately lacks upgrades and HTTP/2 without TLS: a prediction is one request and one answer.

mod bodies;
mod certificate;
mod connection;
mod coordinator;
pub mod core;
mod door;
mod identifying;
mod lines;
mod meters;
mod outgoing;
mod proxy;
mod refusals;
mod shared;
mod threads;
mod trials;
mod under_way;
mod wakeups;

use crate::coordinator::Coordinator;
use crate::shared::Shared;
use crate::threads::Threads;
pub use platform_transport::Certificate;
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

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
            most_requests: door::most_connections(),
            quiet_for: Duration::from_secs(60),
            answer_within: Duration::from_secs(60),
            linger: Duration::ZERO,
            stop_within: Duration::from_secs(30),
        }
    }
}

/// Why a gateway does not start.
#[derive(Debug, thiserror::Error)]
pub enum GatewayError {
    /// Others could read tokens on their way.
    #[error(
        "{address} is not on loopback, and without a certificate tokens would be sent in the clear"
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
    #[error("the coordinator at {url} cannot be asked: {why}")]
    Coordinator {
        /// Given.
        url: String,
        /// Why.
        why: String,
    },
    /// It does not belong to its key, or is none.
    #[error("the certificate cannot be shown: {0}")]
    Certificate(#[from] platform_transport::TransportError),
    /// The process may have no more threads or files.
    #[error("cannot start the gateway's threads: {0}")]
    Threads(std::io::Error),
    /// The kernel gave no randomness.
    #[error("no random name: {0}")]
    Randomness(getrandom::Error),
}

/// A gateway that is serving.
#[derive(Debug)]
pub struct Gateway {
    /// Where it listens.
    pub address: SocketAddr,
    serves: JoinHandle<()>,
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

/// Starts a gateway; it takes connections when this returns, and requests wait until it knows what is served.
///
/// # Errors
///
/// It may not or cannot listen there, or was given something malformed.
pub async fn start(
    config: GatewayConfig,
    shutdown: CancellationToken,
) -> Result<Gateway, GatewayError> {
    let address = config.listen;
    check_address(address, config.certificate.is_some())?;
    let certificate = config.certificate.as_ref();
    let tls = certificate.map(platform_transport::public_server_config);
    let tls = tls.transpose()?.map(connection::acceptor);
    let coordinator = Coordinator::new(&config)?;
    let listen = |source| GatewayError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(listen)?;
    let address = listener.local_addr().map_err(listen)?;
    let name = getrandom::u64().map_err(GatewayError::Randomness)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = config.public_url.clone();
    let url = url.unwrap_or_else(|| format!("{scheme}://{address}"));
    let name = format!("{name:016x}");
    let shared = Arc::new(Shared::new(config, coordinator, name, url));
    let threads = Threads::start().map_err(GatewayError::Threads)?;
    // The loops outlive the door: the last report tells of the last request.
    let ends = CancellationToken::new();
    let loops = [
        tokio::spawn(certificate::renew(Arc::clone(&shared), ends.clone())),
        tokio::spawn(coordinator::follow(Arc::clone(&shared), ends.clone())),
        tokio::spawn(coordinator::report(Arc::clone(&shared), ends.clone())),
        tokio::spawn(trials::run(Arc::clone(&shared), shutdown.clone())),
    ];
    let serves = tokio::spawn(async move {
        door::serve(listener, tls, &threads, shared, shutdown).await;
        ends.cancel();
        // The threads end last: a loop may use a connection to the coordinator that one of them has opened.
        for part in loops {
            let _ = part.await;
        }
    });
    tracing::info!(%address, "the gateway serves");
    Ok(Gateway { address, serves })
}

impl Gateway {
    /// Serves until `shutdown`, then lets requests that are under way end within their bound.
    pub async fn wait(self) {
        let _ = self.serves.await;
    }
}
