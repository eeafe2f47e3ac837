//! Callers and a replica that cost next to nothing: bytes made once, sent and counted by hand. They share no
//! code with what is measured.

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

/// A prediction as a person would ask for it, with what `curl` and libraries add.
const HEAD: &str = "POST /tiny HTTP/1.1\r\nHost: models.example\r\nAuthorization: Bearer plt_0123456789abcdef\r\n\
    User-Agent: python-requests/2.32.3\r\nAccept-Encoding: gzip, deflate\r\nAccept: */*\r\n\
    Connection: keep-alive\r\nContent-Type: application/json\r\nContent-Length: 44\r\n\r\n";
/// The same in HTTP/2.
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

/// Callers that share one HTTP/2 connection.
const STREAMS: usize = 8;

type Stream = Either<TcpStream, TlsStream<TcpStream>>;

/// How callers reach the proxy.
#[derive(Clone, Copy, PartialEq, Serialize)]
pub enum Protocol {
    #[serde(rename = "HTTP/1.1")]
    Plain,
    #[serde(rename = "HTTP/1.1 with TLS")]
    Tls,
    #[serde(rename = "HTTP/2 with TLS")]
    Http2,
}

/// Who calls, and how.
#[derive(Clone, Copy)]
pub struct Load {
    pub protocol: Protocol,
    pub callers: usize,
    /// Each caller asks once in so long; `None`: again as soon as it is answered, as callers by HTTP/2 always do.
    pub interval: Option<Duration>,
}

/// What callers have seen.
pub struct LoadResult {
    /// How long each answer took, sorted.
    pub times: Vec<Duration>,
    pub elapsed: Duration,
}

impl Load {
    /// Opens the callers' connections. `authority` has signed the proxy's certificate.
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

    /// Sends requests on them for so long.
    pub async fn run(self, streams: Vec<Stream>, duration: Duration) -> Result<LoadResult> {
        let connections = streams.len();
        let mut tasks = JoinSet::new();
        let started = Instant::now();
        let deadline = started + duration;
        for (number, stream) in streams.into_iter().enumerate() {
            // Not all at once.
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

/// One caller by HTTP/1.1. Returns how long each answer took.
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

/// Answers every request with the same bytes, until it is killed.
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

/// Reads one message with a length; `None` where the other end has closed instead.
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
