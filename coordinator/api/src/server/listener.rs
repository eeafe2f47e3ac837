//! Accepts connections: plaintext on loopback, or TLS with optional client certificates in a cluster.
//!
//! A connection that has not authenticated can be evicted at any point, including during the TLS handshake or while it
//! sends request headers.

use axum::extract::ConnectInfo;
use axum::serve::Listener;
use axum::{Extension, Router};
use coordinator_driver::Caller;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use platform_transport::{PreAuthGuard, PreAuthLimiter, Subject};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower_layer::Layer as _;

/// Maximum established connections waiting to be served.
const ACCEPT_QUEUE_CAPACITY: usize = 64;
/// HTTP/2 frame size that fits one upload chunk. `axum::serve` cannot change the 16 KiB default.
const MAX_FRAME_BYTES: u32 = 2 << 20;
/// HTTP/2 flow-control window that fits several upload chunks, so that senders can pipeline them.
const WINDOW_BYTES: u32 = 4 << 20;

/// A connection that the server can evict (close) until it authenticates. After eviction, its reads fail.
struct Connection {
    stream: Stream,
    auth_state: Arc<PreAuthGuard>,
    /// Completes on eviction. `None` once the caller has authenticated.
    eviction: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
}

impl Connection {
    fn new(stream: Stream, auth_state: &Arc<PreAuthGuard>) -> Self {
        Self {
            stream,
            auth_state: Arc::clone(auth_state),
            eviction: Some(Box::pin(Arc::clone(auth_state).evicted())),
        }
    }

    /// Returns whether the connection was evicted, and otherwise registers the waker.
    fn poll_evicted(&mut self, context: &mut Context<'_>) -> bool {
        if self.auth_state.is_authenticated() {
            self.eviction = None;
        }
        let eviction = self.eviction.as_mut();
        eviction.is_some_and(|future| future.as_mut().poll(context).is_ready())
    }
}

enum Stream {
    /// Plaintext, used only on loopback.
    Plain(TcpStream),
    Tls(Box<TlsStream<TcpStream>>),
}

/// Serves HTTP/1.1 and HTTP/2, over TLS if `tls` is set. In-flight requests finish after `shutdown`.
pub async fn serve(
    socket: TcpListener,
    tls: Option<TlsAcceptor>,
    router: Router,
    shutdown: CancellationToken,
) {
    let (accepted, mut connections) = mpsc::channel(ACCEPT_QUEUE_CAPACITY);
    tokio::spawn(accept(socket, tls, accepted));
    // Build the routes once instead of per request.
    let router: Router = router.with_state(());
    let tasks = TaskTracker::new();
    while let Some((connection, caller)) = shutdown
        .run_until_cancelled(connections.recv())
        .await
        .flatten()
    {
        tasks.spawn(serve_connection(
            connection,
            caller,
            router.clone(),
            shutdown.clone(),
        ));
    }
    drop(connections);
    tasks.close();
    tasks.wait().await;
}

async fn serve_connection(
    connection: Connection,
    caller: Caller,
    router: Router,
    shutdown: CancellationToken,
) {
    let service = TowerToHyperService::new(Extension(ConnectInfo(caller)).layer(router));
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http2()
        .enable_connect_protocol()
        .max_frame_size(MAX_FRAME_BYTES)
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES);
    let mut serving =
        std::pin::pin!(builder.serve_connection_with_upgrades(TokioIo::new(connection), service));
    if shutdown
        .run_until_cancelled(serving.as_mut())
        .await
        .is_none()
    {
        serving.as_mut().graceful_shutdown();
        let _ = serving.await;
    }
}

/// Accepts connections until the receiver is dropped.
async fn accept(
    mut socket: TcpListener,
    tls: Option<TlsAcceptor>,
    established: mpsc::Sender<(Connection, Caller)>,
) {
    let unauthenticated = PreAuthLimiter::from_fd_limit();
    loop {
        let (stream, _) = tokio::select! {
            accepted = Listener::accept(&mut socket) => accepted,
            () = established.closed() => return,
        };
        // Disable Nagle's algorithm, which would delay small responses.
        if let Err(error) = stream.set_nodelay(true) {
            tracing::debug!(%error, "failed to set TCP_NODELAY");
        }
        let auth_state = unauthenticated.admit();
        let Some(tls) = tls.clone() else {
            let connection = Connection::new(Stream::Plain(stream), &auth_state);
            let caller = Caller {
                subject: None,
                auth_state,
            };
            if established.send((connection, caller)).await.is_err() {
                return;
            }
            continue;
        };
        let established = established.clone();
        tokio::spawn(async move {
            let handshake = tokio::select! {
                handshake = tls.accept(stream) => handshake,
                () = Arc::clone(&auth_state).evicted() => return,
            };
            match handshake {
                Ok(stream) => {
                    let certificates = stream.get_ref().1.peer_certificates();
                    let certificate = certificates.and_then(<[_]>::first);
                    let subject = certificate.and_then(|der| Subject::from_certificate(der));
                    // A certificate from the cluster's CA authenticates the connection. Handlers check whether it is
                    // revoked.
                    if subject.is_some() {
                        auth_state.mark_authenticated();
                    }
                    let connection = Connection::new(Stream::Tls(Box::new(stream)), &auth_state);
                    let caller = Caller {
                        subject: subject.map(Arc::new),
                        auth_state,
                    };
                    let _ = established.send((connection, caller)).await;
                }
                Err(error) => tracing::debug!(%error, "TLS handshake failed"),
            }
        });
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.poll_evicted(context) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        match &mut self.stream {
            Stream::Plain(stream) => Pin::new(stream).poll_read(context, buffer),
            Stream::Tls(stream) => Pin::new(stream).poll_read(context, buffer),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_write(context, bytes),
            Stream::Tls(stream) => Pin::new(stream).poll_write(context, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_flush(context),
            Stream::Tls(stream) => Pin::new(stream).poll_flush(context),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.get_mut().stream {
            Stream::Plain(stream) => Pin::new(stream).poll_shutdown(context),
            Stream::Tls(stream) => Pin::new(stream).poll_shutdown(context),
        }
    }
}
