//! One connection of a caller, by HTTP/1.1 or HTTP/2: its limits, and when it is closed.

use super::tracked_body::{Outgoing, Tracker};
use crate::core::{Activity, Mark, Origin};
use crate::proxy::handler;
use crate::runtime::wakeups::when_woken;
use crate::state::Shared;
use http::{HeaderValue, Request, Response, Version, header};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use platform_transport::Stranger;
use std::convert::Infallible;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::sleep;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_util::sync::CancellationToken;

/// Headers with the request's first line. Cookies and tokens of a company's own proxies fit.
const LARGEST_HEAD_BYTES: u32 = 32 * 1024;
/// Concurrent requests on one HTTP/2 connection; RFC 9113 recommends no fewer.
const MOST_STREAMS: u32 = 100;
/// Request bodies that an HTTP/2 caller may send ahead of the gateway's reading.
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;
/// A fraction of the connection's window, so that one upload that waits does not block the others.
const STREAM_WINDOW_BYTES: u32 = CONNECTION_WINDOW_BYTES / 4;
/// How long an idle HTTP/2 caller has to acknowledge GOAWAY. Blocking clients never do: they read only during a request.
const GOAWAY_WITHIN: Duration = Duration::from_secs(1);
const ALPN_HTTP2: &[u8] = b"h2";

/// Accepts TLS, and prefers HTTP/2 where the caller offers it.
pub fn acceptor(mut config: ServerConfig) -> TlsAcceptor {
    config.alpn_protocols.insert(0, ALPN_HTTP2.to_vec());
    Arc::new(config).into()
}

/// What the requests of one connection share.
pub struct Connection {
    shared: Arc<Shared>,
    origin: Origin,
    stranger: Arc<Stranger>,
    /// Cancelled when the connection is to take no further requests.
    closes: CancellationToken,
    tracker: Tracker,
}

impl Connection {
    /// A connection that has just been accepted. It finishes its requests and closes when `closes` is cancelled.
    pub fn new(
        shared: Arc<Shared>,
        origin: Origin,
        stranger: Arc<Stranger>,
        closes: &CancellationToken,
    ) -> Arc<Self> {
        Arc::new(Self {
            shared,
            origin,
            stranger,
            closes: closes.child_token(),
            tracker: Tracker::default(),
        })
    }

    /// Answers requests until the connection is closed.
    pub async fn serve(self: Arc<Self>, stream: TcpStream, tls: Option<TlsAcceptor>) {
        let served = async {
            match tls {
                None => self.serve_http1(stream).await,
                // Boxed, or every plain connection would be as large as one with TLS and HTTP/2.
                Some(tls) => Box::pin(self.serve_tls(stream, tls)).await,
            }
        };
        // Also during the handshake, in the middle of a request's head, or between two requests.
        let expelled = when_woken(Arc::clone(&self.stranger).has_to_leave());
        tokio::select! {
            biased;
            () = expelled => tracing::debug!("a caller did not authenticate in time"),
            () = served => {}
        }
    }

    async fn serve_tls(self: &Arc<Self>, stream: TcpStream, tls: TlsAcceptor) {
        match tls.accept(stream).await {
            Ok(stream) if stream.get_ref().1.alpn_protocol() == Some(ALPN_HTTP2) => {
                self.serve_http2(stream).await;
            }
            Ok(stream) => self.serve_http1(stream).await,
            Err(error) => tracing::debug!(%error, "no handshake"),
        }
    }

    async fn serve_http1(self: &Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + 'static) {
        let service = service_fn(|request| Arc::clone(self).answer(request));
        let http = http1::Builder::new()
            .header_read_timeout(None)
            .max_header_size(LARGEST_HEAD_BYTES as usize)
            .serve_connection(TokioIo::new(stream), service);
        let shut_down = http1::Connection::graceful_shutdown;
        self.drive(pin!(http), shut_down, Version::HTTP_11).await;
    }

    async fn serve_http2(self: &Arc<Self>, stream: impl AsyncRead + AsyncWrite + Unpin + 'static) {
        // Boxed, because the future is moved several times before its task is spawned.
        let service = service_fn(|request| Box::pin(Arc::clone(self).answer(request)));
        let http = http2::Builder::new(TokioExecutor::new())
            .max_header_list_size(LARGEST_HEAD_BYTES)
            .max_concurrent_streams(MOST_STREAMS)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .serve_connection(TokioIo::new(stream), service);
        let shut_down = http2::Connection::graceful_shutdown;
        self.drive(pin!(http), shut_down, Version::HTTP_2).await;
    }

    /// Runs hyper's connection until it ends or is quiet. `shut_down` makes it end after the requests that it has.
    async fn drive<H>(&self, mut http: Pin<&mut H>, shut_down: fn(Pin<&mut H>), version: Version)
    where
        H: Future<Output = hyper::Result<()>>,
    {
        let quiet_for = self.shared.config.quiet_for;
        let mut quiet = pin!(self.until(quiet_for, Activity::is_quiet));
        let interrupted = when_woken(async {
            tokio::select! {
                () = &mut quiet => true,
                // An unread answer occupies a replica, and new requests must not keep it alive forever.
                () = self.until(quiet_for, Activity::is_stalled) => false,
                () = self.closes.cancelled() => false,
            }
        });
        let is_quiet = tokio::select! {
            biased;
            ended = when_woken(&mut http) => return log_end(ended),
            is_quiet = interrupted => is_quiet,
        };
        shut_down(http.as_mut());
        if is_quiet {
            // One poll writes GOAWAY, if the caller still reads.
            let _ = poll_fn(|context| Poll::Ready(http.as_mut().poll(context))).await;
            return;
        }
        tokio::select! {
            ended = http => log_end(ended),
            () = quiet => {}
            () = self.until(GOAWAY_WITHIN, Activity::is_idle), if version == Version::HTTP_2 => {}
        }
    }

    /// Ends when the condition has held for a whole period.
    async fn until(&self, period: Duration, holds_since: fn(&Activity, Mark) -> bool) {
        loop {
            let mark = self.tracker.activity().mark();
            sleep(period).await;
            if holds_since(&self.tracker.activity(), mark) {
                return;
            }
        }
    }

    async fn answer(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Outgoing>, Infallible> {
        let version = request.version();
        let wait = self.tracker.wait();
        let mut answer = handler::answer(&self.shared, &self.origin, &self.stranger, request).await;
        if self.shared.leaves() {
            if version == Version::HTTP_2 {
                self.closes.cancel();
            } else {
                let close = HeaderValue::from_static("close");
                answer.headers_mut().insert(header::CONNECTION, close);
            }
        }
        Ok(answer.map(|answer| Outgoing::new(answer, wait)))
    }
}

fn log_end(ended: hyper::Result<()>) {
    if let Err(error) = ended {
        tracing::debug!(%error, "a connection broke");
    }
}
