//! HTTP/2 clients multiplex requests on one connection, under the same rules as HTTP/1.1 clients.

use crate::support::{ANA, MockCoordinator, MockReplica, TestGateway, TestResponse, config};
use axum::http::request::Builder;
use axum::http::{Method, Request, StatusCode, header};
use bytes::Bytes;
use gateway::{Certificate, GatewayConfig};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use platform_proto::http::TrafficReport;
use platform_transport::{CertificateAuthority, SERVER_NAME, anonymous_client_config};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The client connection preface, followed by an empty SETTINGS frame.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0";

/// A gateway with a certificate in front of one replica.
struct Fixture {
    running: TestGateway,
    coordinator: MockCoordinator,
    replica: MockReplica,
    ca: CertificateAuthority,
    _folder: TempDir,
}

impl Fixture {
    async fn start(adjust: impl FnOnce(&mut GatewayConfig)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let coordinator = MockCoordinator::start().await;
        let replica = MockReplica::start(folder.path(), "a");
        coordinator.serve(&[(1, 100, &[&replica])]);
        let ca = CertificateAuthority::new(SystemTime::now()).unwrap();
        let request = platform_transport::SigningRequest::new().unwrap();
        let subject = "platform://coordinator/1/c1".parse().unwrap();
        let chain = ca.issue(&request.request_pem, &subject, &[], SystemTime::now());
        let mut config = config(&coordinator);
        config.certificate = Some(Certificate {
            chain: chain.unwrap(),
            key: request.key_pem,
        });
        adjust(&mut config);
        Self {
            running: TestGateway::start(config).await,
            coordinator,
            replica,
            ca,
            _folder: folder,
        }
    }

    /// Connects with these ALPN protocols, and checks that the first is negotiated.
    async fn dial(&self, protocols: &[&str]) -> TlsStream<TcpStream> {
        let mut tls = anonymous_client_config(Some(self.ca.certificate_pem())).unwrap();
        tls.alpn_protocols = protocols
            .iter()
            .map(|name| name.as_bytes().into())
            .collect();
        let stream = TcpStream::connect(self.running.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let name = SERVER_NAME.try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(tls)).connect(name, stream);
        let stream = stream.await.unwrap();
        let expected = protocols.first().map(|name| name.as_bytes());
        assert_eq!(stream.get_ref().1.alpn_protocol(), expected);
        stream
    }

    async fn connect(&self) -> Client {
        let stream = self.dial(&["h2", "http/1.1"]).await;
        // Use a large flow control window, so that one unread response does not block other responses.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 24);
        let (sender, connection) = builder.handshake(stream).await.unwrap();
        Client {
            sender,
            connection: tokio::spawn(connection),
        }
    }

    /// Waits until the gateway reports at least `count` completed requests and none in flight. Returns the total.
    async fn wait_for_completed(&self, count: u64) -> u64 {
        let has_ended = |reports: &[TrafficReport]| {
            let versions = || reports.iter().flat_map(|report| &report.versions);
            versions().map(|version| version.requests).sum::<u64>() >= count
                && versions()
                    .next_back()
                    .is_some_and(|last| last.in_flight == 0)
        };
        self.coordinator
            .wait_for_reports("all requests to complete", has_ended)
            .await[&1]
            .requests
    }
}

/// One HTTP/2 connection.
struct Client {
    sender: SendRequest<Bytes>,
    connection: JoinHandle<Result<(), h2::Error>>,
}

impl Client {
    fn begin(&mut self, head: Builder) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        self.sender.send_request(head.body(()).unwrap(), false)
    }

    fn send(&mut self, head: Builder, body: impl Into<Bytes>) -> ResponseFuture {
        let (pending, mut stream) = self.begin(head).unwrap();
        stream.send_data(body.into(), true).unwrap();
        pending
    }

    async fn fetch(&mut self, head: Builder, body: impl Into<Bytes>) -> TestResponse {
        read(self.send(head, body)).await.unwrap()
    }
}

async fn read(pending: ResponseFuture) -> Result<TestResponse, h2::Error> {
    let (head, mut stream) = pending.await?.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk?;
        stream.flow_control().release_capacity(chunk.len())?;
        body.extend(chunk);
    }
    Ok(TestResponse {
        status: head.status,
        headers: head.headers,
        body: body.into(),
    })
}

fn anonymous(path: &str) -> Builder {
    Request::post(format!("https://models.example{path}"))
}

fn post(path: &str) -> Builder {
    anonymous(path).header(header::AUTHORIZATION, ANA)
}

#[tokio::test]
async fn multiplexed_requests_run_concurrently_with_matching_responses() {
    let fixture = Fixture::start(|_| ()).await;
    fixture.replica.state.is_open.send_replace(false);
    let mut client = fixture.connect().await;
    let responses: Vec<_> = (0..20)
        .map(|number| client.send(post("/churn"), number.to_string()))
        .collect();
    fixture.replica.wait_for_requests(20).await;
    fixture.replica.state.is_open.send_replace(true);
    for (number, pending) in responses.into_iter().enumerate() {
        let response = read(pending).await.unwrap();
        assert_eq!(response.json()["given"], number.to_string());
    }
}

#[tokio::test]
async fn uses_http1_if_client_does_not_offer_http2() {
    let fixture = Fixture::start(|_| ()).await;
    for protocols in [&["http/1.1"][..], &[]] {
        let mut stream = fixture.dial(protocols).await;
        let request = format!(
            "GET /churn HTTP/1.1\r\nhost: a\r\nauthorization: {ANA}\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    }
}

#[tokio::test]
async fn translates_headers_to_http1_and_strips_token() {
    let fixture = Fixture::start(|_| ()).await;
    let request = post("/churn/v1/count?a=1")
        .header(header::COOKIE, "a=1")
        .header(header::COOKIE, "b=2")
        .header(header::TE, "trailers");
    let response = fixture.connect().await.fetch(request, "123").await;
    assert_eq!(response.body, "3");
    let (path, headers) = fixture.replica.state.requests.lock().unwrap().remove(0);
    assert_eq!(path, "/count?a=1");
    let mut headers: Vec<_> = headers
        .iter()
        .map(|(name, value)| (name.as_str(), value.to_str().unwrap()))
        .collect();
    headers.sort_unstable();
    let expected = [
        ("content-length", "3"),
        ("cookie", "a=1; b=2"),
        ("host", "models.example"),
        ("x-forwarded-for", "127.0.0.1"),
        ("x-forwarded-host", "models.example"),
        ("x-forwarded-proto", "https"),
        (
            "x-request-id",
            response.headers["x-request-id"].to_str().unwrap(),
        ),
    ];
    assert_eq!(headers, expected);
}

#[tokio::test]
async fn authenticates_every_request_on_a_connection() {
    let fixture = Fixture::start(|_| ()).await;
    let mut client = fixture.connect().await;
    client.fetch(post("/churn"), "1").await.replica();
    let response = client.fetch(anonymous("/churn"), "1").await;
    assert_eq!(response.json()["code"], "unauthenticated");
    let response = client
        .fetch(anonymous("/churn").method(Method::HEAD), "")
        .await;
    assert_eq!(
        (response.status, response.body.len()),
        (StatusCode::UNAUTHORIZED, 0)
    );
    assert_eq!(fixture.replica.state.requests.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn enforces_size_limits_without_closing_connection() {
    const MAX_BYTES: usize = 2 << 20;
    let fixture = Fixture::start(|config| config.max_body_bytes = MAX_BYTES as u64).await;
    let mut client = fixture.connect().await;
    let long = |bytes| post("/churn/count").header("x-much", "x".repeat(bytes));
    let many = |count| (0..count).fold(post("/churn/count"), |head, _| head.header("x-one", "1"));
    let declared = |bytes| post("/churn/count").header(header::CONTENT_LENGTH, bytes);
    for (head, bytes, status) in [
        (long(40_000), 0, 431),
        (long(20_000), 0, 200),
        (many(100), 0, 431),
        (many(50), 0, 200),
        (declared(MAX_BYTES + 1), MAX_BYTES + 1, 413),
        (declared(MAX_BYTES), MAX_BYTES, 200),
        (post("/churn/count"), MAX_BYTES + 1, 413),
        (post("/churn/count"), MAX_BYTES, 200),
    ] {
        let response = client.fetch(head, vec![7; bytes]).await;
        assert_eq!(response.status, status, "{bytes} bytes: {response:?}");
        if status == 200 {
            assert_eq!(response.body, bytes.to_string());
        }
    }
    assert_eq!(client.sender.current_max_send_streams(), 100);
}

#[tokio::test]
async fn rejects_requests_over_concurrency_limit() {
    let fixture = Fixture::start(|config| config.max_requests = 2).await;
    let mut client = fixture.connect().await;
    // One request is streaming its response, and another request is still waiting for its response.
    let (echo, mut upload) = client.begin(post("/churn/echo")).unwrap();
    upload.send_data(vec![7; 100_000].into(), false).unwrap();
    let _echo = echo.await.unwrap();
    fixture.replica.state.is_open.send_replace(false);
    let waiting = client.send(post("/churn"), "1");
    fixture.replica.wait_for_requests(1).await;
    let response = client.fetch(post("/churn"), "1").await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(response.headers[header::RETRY_AFTER], "1");
    assert_eq!(response.json()["allowed"], "2 concurrent requests");
    fixture.replica.state.is_open.send_replace(true);
    read(waiting).await.unwrap().replica();
    client.fetch(post("/churn"), "1").await.replica();
}

#[tokio::test]
async fn client_cancellation_reaches_replica_and_truncated_request_is_dropped() {
    let fixture = Fixture::start(|_| ()).await;
    let mut client = fixture.connect().await;
    fixture.replica.state.is_open.send_replace(false);
    let (_pending, mut cancelled) = client.begin(post("/churn")).unwrap();
    cancelled.send_data("1".into(), true).unwrap();
    fixture.replica.wait_for_requests(1).await;
    let declared = post("/churn").header(header::CONTENT_LENGTH, 100);
    let (_pending, mut truncated) = client.begin(declared).unwrap();
    // Complete another request, to be sure that the gateway has read the previous request's headers.
    assert_eq!(client.fetch(post("/churn/count"), "1").await.body, "1");
    truncated.send_reset(Reason::NO_ERROR);
    cancelled.send_reset(Reason::CANCEL);
    assert_eq!(client.fetch(post("/churn/count"), "1").await.body, "1");
    assert_eq!(fixture.wait_for_completed(3).await, 3);
}

#[tokio::test]
async fn idle_timeout_does_not_close_connections_waiting_for_replica() {
    let fixture = Fixture::start(|config| config.idle_timeout = Duration::from_secs(1)).await;
    fixture.replica.state.is_open.send_replace(false);
    let mut client = fixture.connect().await;
    let waiting = client.send(post("/churn"), "1");
    fixture.replica.wait_for_requests(1).await;
    // Completing another request must not make the connection look idle.
    assert_eq!(client.fetch(post("/churn/count"), "1").await.body, "1");
    // Let two idle timeouts pass, by waiting for the gateway to close two idle connections in turn.
    let mut idle = fixture.dial(&["http/1.1"]).await;
    assert_eq!(idle.read(&mut [0]).await.unwrap(), 0);
    let (mut idle, mut response) = (fixture.dial(&["h2"]).await, Vec::new());
    idle.write_all(PREFACE).await.unwrap();
    // Ignore the error that rustls reports because the connection closes without a TLS close_notify.
    let _ = idle.read_to_end(&mut response).await;
    assert!(
        response.windows(GOAWAY.len()).any(|head| head == GOAWAY),
        "{response:?}"
    );
    fixture.replica.state.is_open.send_replace(true);
    assert_eq!(read(waiting).await.unwrap().replica(), "a");
    let _ = client.connection.await.unwrap();
}

#[tokio::test]
async fn unread_response_releases_replica_even_on_busy_connection() {
    let fixture = Fixture::start(|config| config.idle_timeout = Duration::from_secs(1)).await;
    let mut client = fixture.connect().await;
    let unread = client.send(post("/churn/echo"), vec![7; 8 << 20]);
    let _unread = unread.await.unwrap();
    let health = || anonymous("/healthz").method(Method::GET);
    while let Ok((pending, _stream)) = client.begin(health()) {
        let _ = read(pending).await;
    }
    assert_eq!(fixture.wait_for_completed(1).await, 1);
}

#[tokio::test]
async fn draining_sends_goaway_and_completes_in_flight_requests() {
    let fixture = Fixture::start(|config| config.linger = Duration::from_secs(3_600)).await;
    fixture.replica.state.is_open.send_replace(false);
    let mut client = fixture.connect().await;
    let last = client.send(post("/churn"), "1");
    fixture.replica.wait_for_requests(1).await;
    fixture.running.shutdown.cancel();
    let error = loop {
        match client.begin(anonymous("/healthz").method(Method::GET)) {
            Ok((pending, _stream)) => drop(read(pending).await),
            Err(error) => break error,
        }
    };
    assert!(error.is_go_away() && error.reason() == Some(Reason::NO_ERROR));
    fixture.replica.state.is_open.send_replace(true);
    assert_eq!(read(last).await.unwrap().replica(), "a");
    // For a short time after shutdown starts, the gateway accepts new connections but fails its health check.
    let health = anonymous("/healthz").method(Method::GET);
    let response = fixture.connect().await.fetch(health, "").await;
    assert_eq!(response.status, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn shutdown_waits_for_requests_but_not_idle_clients() {
    let mut fixture = Fixture::start(|config| {
        config.drain_timeout = Duration::from_secs(3_600);
        config.idle_timeout = Duration::from_secs(3_600);
    })
    .await;
    // Mimic a blocking client between requests by not driving its connection.
    let (mut sender, mut idle) = h2::client::handshake(fixture.dial(&["h2"]).await)
        .await
        .unwrap();
    let request = post("/churn").body(()).unwrap();
    let (pending, _) = sender.send_request(request, true).unwrap();
    tokio::select! {
        response = read(pending) => assert_eq!(response.unwrap().replica(), "a"),
        ended = &mut idle => panic!("{ended:?}"),
    }
    fixture.replica.state.is_open.send_replace(false);
    let mut client = fixture.connect().await;
    let last = client.send(post("/churn"), "1");
    fixture.replica.wait_for_requests(2).await;
    fixture.running.shutdown.cancel();
    let ended = tokio::spawn(fixture.running.gateway.take().unwrap().wait());
    while TcpStream::connect(fixture.running.address).await.is_ok() {}
    assert!(!ended.is_finished());
    fixture.replica.state.is_open.send_replace(true);
    assert_eq!(read(last).await.unwrap().replica(), "a");
    ended.await.unwrap();
    assert_eq!(fixture.wait_for_completed(2).await, 2);
}

#[tokio::test]
async fn drain_timeout_aborts_and_reports_stuck_requests() {
    let mut fixture = Fixture::start(|config| config.drain_timeout = Duration::ZERO).await;
    fixture.replica.state.is_open.send_replace(false);
    let mut client = fixture.connect().await;
    let last = client.send(post("/churn"), "1");
    fixture.replica.wait_for_requests(1).await;
    fixture.running.shutdown.cancel();
    fixture.running.gateway.take().unwrap().wait().await;
    assert!(read(last).await.is_err());
    assert_eq!(fixture.wait_for_completed(1).await, 1);
}
