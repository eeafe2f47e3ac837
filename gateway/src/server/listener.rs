//! The port: who comes in, by TLS or on this machine, and how everybody leaves when the gateway does.

use super::connection::Connection;
use crate::config::most_connections;
use crate::core::Origin;
use crate::runtime::threads::Threads;
use crate::state::Shared;
use http::HeaderValue;
use platform_transport::Strangers;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

/// What was sent before the door closed is still read.
const LAST_WORDS: Duration = Duration::from_millis(100);
/// When the process has no more files to open, new callers wait for others to leave.
const FULL_PAUSE: Duration = Duration::from_millis(100);

/// Takes connections until told to stop, then sees everybody out.
pub async fn serve(
    listener: TcpListener,
    tls: Option<TlsAcceptor>,
    threads: &Threads,
    shared: Arc<Shared>,
    stops: CancellationToken,
) {
    let mut room = Room {
        most_connections: most_connections() as usize,
        strangers: Strangers::of_this_process(),
        tls,
        threads,
        shared: Arc::clone(&shared),
        closes: CancellationToken::new(),
        connections: JoinSet::new(),
    };
    stops.run_until_cancelled(room.accept(&listener)).await;
    // Whoever asks for its health goes elsewhere from now on, and connections end with their next answer.
    shared.leave();
    let _ = timeout(shared.config.linger, room.accept(&listener)).await;
    // Those who have knocked already are let in: the kernel would turn them away.
    let _ = timeout(Duration::ZERO, room.accept(&listener)).await;
    drop(listener);
    let _ = timeout(LAST_WORDS, room.empty()).await;
    room.closes.cancel();
    if timeout(shared.config.stop_within, room.empty())
        .await
        .is_err()
    {
        tracing::warn!(
            connections = room.connections.len(),
            "requests were cut off"
        );
        room.connections.shutdown().await;
    }
    // Requests by HTTP/2 have tasks of their own, which end just after their connection.
    shared.until_no_requests().await;
}

struct Room<'a> {
    most_connections: usize,
    strangers: Arc<Strangers>,
    tls: Option<TlsAcceptor>,
    threads: &'a Threads,
    shared: Arc<Shared>,
    closes: CancellationToken,
    connections: JoinSet<()>,
}

impl Room<'_> {
    async fn accept(&mut self, listener: &TcpListener) {
        loop {
            let accepted = tokio::select! {
                accepted = listener.accept(), if self.connections.len() < self.most_connections => accepted,
                Some(_) = self.connections.join_next() => continue,
            };
            match accepted {
                Ok((stream, address)) => self.admit(stream, address),
                Err(error) if is_of_the_caller(&error) => {}
                Err(error) => {
                    tracing::warn!(%error, "no connection can be taken");
                    sleep(FULL_PAUSE).await;
                }
            }
        }
    }

    /// Waits until everybody has left.
    async fn empty(&mut self) {
        while self.connections.join_next().await.is_some() {}
    }

    fn admit(&mut self, stream: TcpStream, address: SocketAddr) {
        // Small answers must not wait for more to send.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "no TCP_NODELAY");
        }
        let scheme = HeaderValue::from_static(if self.tls.is_some() { "https" } else { "http" });
        let address = HeaderValue::try_from(address.ip().to_canonical().to_string());
        let address = address.unwrap_or(HeaderValue::from_static("unknown"));
        let origin = Origin { address, scheme };
        let (shared, stranger) = (Arc::clone(&self.shared), self.strangers.admit());
        let connection = Connection::new(shared, origin, stranger, &self.closes);
        // The socket moves from this runtime to that of its thread.
        let (stream, tls) = (stream.into_std(), self.tls.clone());
        self.threads.spawn(&mut self.connections, async move {
            match stream.and_then(TcpStream::from_std) {
                Ok(stream) => connection.serve(stream, tls).await,
                Err(error) => tracing::warn!(%error, "a connection cannot be served"),
            }
        });
    }
}

fn is_of_the_caller(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::ConnectionAborted
            | io::ErrorKind::ConnectionReset
            | io::ErrorKind::ConnectionRefused
    )
}
