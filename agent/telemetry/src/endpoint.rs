//! The listener behind `--metrics`, for agents and standalone gateways.
//!
//! Its token is a local file, not a platform token, so that scrapes also work while the coordinators are down.

use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use platform_transport::{PreAuthGuard, PreAuthLimiter};
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
pub use tokio_rustls::rustls::ServerConfig;

/// Maximum connections that have not sent a valid request yet. Scrapers need only one or two.
const MAX_PENDING_CONNECTIONS: usize = 16;
const BIND_RETRY_DELAY: Duration = Duration::from_secs(5);
const HEADER_READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Where and to whom a process serves `GET /metrics`.
#[derive(Debug, Clone)]
pub struct MetricsEndpoint {
    address: SocketAddr,
    /// Renders the process's own metrics in the Prometheus text format.
    process: fn() -> String,
    /// Hash of the bearer token. Hashes are compared in constant time.
    token: Option<blake3::Hash>,
    tls: Option<Arc<ServerConfig>>,
}

impl MetricsEndpoint {
    /// Describes a listener. Unless `address` is loopback, the caller must supply both `token` and `tls`.
    pub fn new(
        address: SocketAddr,
        process: fn() -> String,
        token: Option<&str>,
        tls: Option<ServerConfig>,
    ) -> Self {
        Self {
            address,
            process,
            token: token.map(|token| blake3::hash(token.as_bytes())),
            tls: tls.map(|mut tls| {
                tls.alpn_protocols = vec![b"http/1.1".to_vec()];
                Arc::new(tls)
            }),
        }
    }

    /// Serves the output of `extra` and the process's own metrics until dropped.
    pub async fn serve(self, extra: impl Fn() -> String + Send + Sync + 'static) {
        let listener = bind(self.address).await;
        let pending = PreAuthLimiter::new(MAX_PENDING_CONNECTIONS, HEADER_READ_TIMEOUT);
        let server = Arc::new(Server {
            endpoint: self,
            extra: Box::new(extra),
        });
        loop {
            let stream = match listener.accept().await {
                Ok((stream, _)) => stream,
                Err(error) => {
                    // Wait and retry, because errors such as running out of file descriptors are transient.
                    tracing::debug!(%error, "failed to accept a metrics connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let (server, guard) = (Arc::clone(&server), pending.admit());
            tokio::spawn(async move {
                let served = tokio::select! {
                    served = server.accept(stream, &guard) => served,
                    () = Arc::clone(&guard).evicted() => return,
                };
                if let Err(error) = served {
                    tracing::debug!(%error, "metrics connection failed");
                }
            });
        }
    }
}

/// Keeps retrying while the port is in use, because monitoring must not stop the service.
async fn bind(address: SocketAddr) -> TcpListener {
    let mut has_logged = false;
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => return listener,
            Err(error) => {
                if !std::mem::replace(&mut has_logged, true) {
                    tracing::warn!(%address, %error, "failed to bind the metrics port, retrying: is another exporter listening on it?");
                }
                tokio::time::sleep(BIND_RETRY_DELAY).await;
            }
        }
    }
}

struct Server {
    endpoint: MetricsEndpoint,
    extra: Box<dyn Fn() -> String + Send + Sync>,
}

impl Server {
    async fn accept(&self, stream: TcpStream, guard: &PreAuthGuard) -> io::Result<()> {
        match self.endpoint.tls.clone().map(TlsAcceptor::from) {
            Some(tls) => {
                let stream = tls.accept(stream).await?;
                self.serve_http(stream, guard).await
            }
            None => self.serve_http(stream, guard).await,
        }
    }

    async fn serve_http(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        guard: &PreAuthGuard,
    ) -> io::Result<()> {
        let service = service_fn(|request: Request<Incoming>| {
            let response = self.respond(&request);
            if response.status().is_success() {
                guard.mark_authenticated();
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });
        let served = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(HEADER_READ_TIMEOUT)
            .serve_connection(TokioIo::new(stream), service);
        served.await.map_err(io::Error::other)
    }

    fn respond<B>(&self, request: &Request<B>) -> Response<Full<Bytes>> {
        let token = self.endpoint.token;
        let (status, body) = if token.is_some() && token != token_hash(request) {
            let text = "unauthorized: send the content of --metrics-token-file as a bearer token\n";
            (StatusCode::UNAUTHORIZED, text.to_owned())
        } else if request.uri().path() != "/metrics" {
            let text = "not found: metrics are served at /metrics\n";
            (StatusCode::NOT_FOUND, text.to_owned())
        } else if request.method() != Method::GET {
            let text = "method not allowed: use GET\n";
            (StatusCode::METHOD_NOT_ALLOWED, text.to_owned())
        } else {
            (StatusCode::OK, (self.extra)() + &(self.endpoint.process)())
        };
        let mut response = Response::new(Full::new(Bytes::from(body)));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
        headers.insert(header::CONTENT_TYPE, kind);
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

fn token_hash<B>(request: &Request<B>) -> Option<blake3::Hash> {
    let value = request.headers().get(header::AUTHORIZATION)?;
    let (scheme, token) = value.to_str().ok()?.split_once(' ')?;
    let is_bearer = scheme.eq_ignore_ascii_case("bearer");
    is_bearer.then(|| blake3::hash(token.trim().as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serves_only_get_requests_for_metrics_with_the_token() {
        for (token, method, path, authorization, status) in [
            (None, "GET", "/metrics", "", 200),
            (None, "POST", "/metrics", "", 405),
            (None, "GET", "/", "", 404),
            (Some("right"), "GET", "/metrics", "bearer right", 200),
            (Some("right"), "GET", "/metrics", "Bearer wrong", 401),
            (Some("right"), "GET", "/metrics", "Basic right", 401),
            (Some("right"), "GET", "/metrics", "", 401),
        ] {
            let server = Server {
                endpoint: MetricsEndpoint::new(
                    ([127, 0, 0, 1], 0).into(),
                    String::new,
                    token,
                    None,
                ),
                extra: Box::new(String::new),
            };
            let request = Request::builder().method(method).uri(path);
            let request = request.header(header::AUTHORIZATION, authorization);
            let response = server.respond(&request.body(()).unwrap());
            assert_eq!(
                response.status().as_u16(),
                status,
                "{method} {path} {authorization}"
            );
        }
    }
}
