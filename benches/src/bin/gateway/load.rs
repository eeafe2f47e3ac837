//! Low-overhead load generator and stub replica. Both send precomputed bytes and share no code with the gateway.

use crate::http2;
use anyhow::{Context as _, Result, ensure};
use platform_transport::{SERVER_NAME, anonymous_client_config};
use serde::Serialize;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener};
use tokio::task::JoinSet;
use tokio::time::{Interval, interval_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_util::either::Either;

/// Request line and headers of a typical prediction request, including the headers that HTTP libraries add.
const HEAD: &str = "POST /tiny HTTP/1.1\r\nHost: models.example\r\nAuthorization: Bearer plt_0123456789abcdef\r\n\
    User-Agent: python-requests/2.32.3\r\nAccept-Encoding: gzip, deflate\r\nAccept: */*\r\n\
    Connection: keep-alive\r\nContent-Type: application/json\r\nContent-Length: 44\r\n\r\n";
/// HTTP/2 equivalent of [`HEAD`].
const HEADERS: &[(&str, &str)] = &[
    (":method", "POST"),
    (":scheme", "https"),
    (":authority", "models.example"),
    (":path", "/tiny"),
    ("authorization", "Bearer plt_0123456789abcdef"),
    ("user-agent", "python-requests/2.32.3"),
    ("accept-encoding", "gzip, deflate"),
    ("accept", "*/*"),
    ("content-type", "application/json"),
    ("content-length", "44"),
];
const BODY: &str = r#"{"rows": [{"tenure": 12, "charges": 29.85}]}"#;
const RESPONSE: &str = "HTTP/1.1 200 OK\r\nserver: tiny\r\ncontent-type: application/json\r\ncontent-length: 56\r\n\r\n\
    {\"predictions\": [0.25], \"model\": \"tiny\", \"version\": \"1\"}";

/// Concurrent streams per HTTP/2 connection.
const STREAMS: usize = 8;

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// Protocol between the clients and the proxy.
#[derive(Clone, Copy, PartialEq, Serialize)]
pub enum Protocol {
    #[serde(rename = "HTTP/1.1")]
    Plain,
    #[serde(rename = "HTTP/1.1 with TLS")]
    Tls,
    #[serde(rename = "HTTP/2 with TLS")]
    Http2,
}

#[derive(Clone, Copy)]
pub struct Load {
    pub protocol: Protocol,
    pub callers: usize,
    /// Time between a client's requests. `None` sends them back to back, as HTTP/2 clients always do.
    pub interval: Option<Duration>,
}

/// Request latencies and total duration of one load test.
pub struct LoadResult {
    /// Request latencies, sorted.
    pub times: Vec<Duration>,
    pub elapsed: Duration,
}

impl Load {
    /// Opens the client connections. `ca_pem` is the CA that signed the proxy's certificate.
    pub async fn connect(self, address: SocketAddr, ca_pem: &str) -> Result<Vec<Stream>> {
        let (connections, alpn) = match self.protocol {
            Protocol::Plain | Protocol::Tls => (self.callers, "http/1.1"),
            Protocol::Http2 => (self.callers / STREAMS, "h2"),
        };
        let mut tls_config = anonymous_client_config(Some(ca_pem))?;
        tls_config.alpn_protocols = vec![alpn.into()];
        let tls = TlsConnector::from(Arc::new(tls_config));
        let mut streams = Vec::new();
        for _ in 0..connections {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            streams.push(match self.protocol {
                Protocol::Plain => Either::Left(stream),
                _ => Either::Right(tls.connect(SERVER_NAME.try_into()?, stream).await?),
            });
        }
        Ok(streams)
    }

    /// Sends requests on `streams` for `duration`.
    pub async fn run(self, streams: Vec<Stream>, duration: Duration) -> Result<LoadResult> {
        let connections = streams.len();
        let mut tasks = JoinSet::new();
        let started = Instant::now();
        let deadline = started + duration;
        for (number, stream) in streams.into_iter().enumerate() {
            // Stagger the clients' first requests.
            let first = |interval| started + interval * number as u32 / connections as u32;
            let ticker = self
                .interval
                .map(|interval| interval_at(first(interval).into(), interval));
            match self.protocol {
                Protocol::Http2 => {
                    tasks.spawn(http2::call(stream, HEADERS, BODY, STREAMS, deadline))
                }
                _ => tasks.spawn(call(stream, ticker, deadline)),
            };
        }
        let mut times = Vec::new();
        while let Some(result) = tasks.join_next().await {
            times.extend(result??);
        }
        let elapsed = started.elapsed();
        ensure!(!times.is_empty(), "no request completed");
        times.sort();
        Ok(LoadResult { times, elapsed })
    }
}

/// Runs one HTTP/1.1 client. Returns the latency of each request.
async fn call(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut ticker: Option<Interval>,
    deadline: Instant,
) -> Result<Vec<Duration>> {
    let request = [HEAD, BODY].concat();
    let (mut times, mut buffer) = (Vec::new(), Vec::new());
    while Instant::now() < deadline {
        if let Some(ticker) = &mut ticker {
            ticker.tick().await;
        }
        let sent_at = Instant::now();
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;
        read_message(&mut stream, &mut buffer)
            .await?
            .context("connection closed before the response")?;
        times.push(sent_at.elapsed());
        ensure!(
            buffer.starts_with(b"HTTP/1.1 200 "),
            "{}",
            String::from_utf8_lossy(&buffer)
        );
        buffer.clear();
    }
    Ok(times)
}

/// Serves a fixed response to every request until the process is killed.
pub async fn replica(socket: &Path) -> Result<()> {
    let listener = UnixListener::bind(socket)?;
    println!("ready");
    loop {
        let (mut stream, _) = listener.accept().await?;
        tokio::spawn(async move {
            let mut buffer = Vec::new();
            while read_message(&mut stream, &mut buffer).await?.is_some() {
                stream.write_all(RESPONSE.as_bytes()).await?;
                buffer.clear();
            }
            anyhow::Ok(())
        });
    }
}

/// Reads one HTTP message with a Content-Length. Returns `None` if the peer closed the connection.
async fn read_message(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    buffer: &mut Vec<u8>,
) -> Result<Option<()>> {
    loop {
        if stream.read_buf(buffer).await? == 0 {
            return Ok(None);
        }
        let Some(head) = buffer.windows(4).position(|end| end == b"\r\n\r\n") else {
            continue;
        };
        let length = buffer[..head]
            .split(|byte| *byte == b'\n')
            .find_map(|line| {
                let (name, value) = line.split_at_checked("content-length:".len())?;
                let is_length = name.eq_ignore_ascii_case(b"content-length:");
                is_length.then(|| {
                    std::str::from_utf8(value)
                        .ok()?
                        .trim()
                        .parse::<usize>()
                        .ok()
                })?
            });
        let total_length = head + 4 + length.context("message has no Content-Length")?;
        while buffer.len() < total_length {
            ensure!(
                stream.read_buf(buffer).await? > 0,
                "connection closed in the middle of a message"
            );
        }
        return Ok(Some(()));
    }
}
