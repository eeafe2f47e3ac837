//! The gateway: an HTTP proxy in front of served models.
//!
//! `POST /NAME` asks the versions that take production traffic, by their weights; `/NAME/vN` asks one version.
//! Replicas are where the coordinator's newest table says; while it is away, the last one holds. [`core`]
//! decides, and knows neither time nor sockets; the rest moves bytes, on one thread for each processor.
//!
//! Callers speak HTTP/1.1, or HTTP/2 if they ask for it in the TLS handshake. Replicas always get HTTP/1.1.
//!
//! Deliberately lacks upgrades and HTTP/2 without TLS: a prediction is one request and one answer.

mod config;
mod control;
mod coordinator;
pub mod core;
mod error;
mod metrics;
mod proxy;
mod rejection;
mod runtime;
mod server;
mod state;
mod upstream;

use crate::coordinator::CoordinatorClient;
pub use config::{GatewayConfig, check_address};
use control::{certificate, routes, traffic};
pub use error::GatewayError;
pub use platform_transport::Certificate;
use proxy::probes;
use runtime::threads::WorkerPool;
use server::{connection, listener};
use state::Shared;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// A gateway that is serving.
#[derive(Debug)]
pub struct Gateway {
    /// Where it listens.
    pub address: SocketAddr,
    server: JoinHandle<()>,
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
    let coordinator = CoordinatorClient::new(&config)?;
    let listen = |source| GatewayError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(listen)?;
    let address = listener.local_addr().map_err(listen)?;
    let name = getrandom::u64().map_err(GatewayError::Randomness)?;
    let scheme = if tls.is_some() { "https" } else { "http" };
    let url = config.public_url.clone();
    let url = url.unwrap_or_else(|| format!("{scheme}://{address}"));
    let name = format!("{name:016x}");
    let shared = Arc::new(Shared::new(config, coordinator, name, url));
    let threads = WorkerPool::start().map_err(GatewayError::Threads)?;
    // The loops outlive the door: the last report tells of the last request.
    let stop_background = CancellationToken::new();
    let background = [
        tokio::spawn(certificate::renew(
            Arc::clone(&shared),
            stop_background.clone(),
        )),
        tokio::spawn(routes::watch(Arc::clone(&shared), stop_background.clone())),
        tokio::spawn(traffic::report(
            Arc::clone(&shared),
            stop_background.clone(),
        )),
        tokio::spawn(probes::run(Arc::clone(&shared), shutdown.clone())),
    ];
    let server = tokio::spawn(async move {
        listener::serve(listener, tls, &threads, shared, shutdown).await;
        stop_background.cancel();
        // The threads end last: a loop may use a connection to the coordinator that one of them has opened.
        for task in background {
            let _ = task.await;
        }
    });
    tracing::info!(%address, "gateway listening");
    Ok(Gateway { address, server })
}

impl Gateway {
    /// Serves until `shutdown`, then lets requests that are under way end within their bound.
    pub async fn wait(self) {
        let _ = self.server.await;
    }
}
