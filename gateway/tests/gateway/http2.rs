//! Callers by HTTP/2 have many requests on one connection, under the same rules as those by HTTP/1.1.

use crate::support::{ANA, Coordinator, Heard, Replica, Running, config};
use axum::http::request::Builder;
use axum::http::{Method, Request, StatusCode, header};
use bytes::Bytes;
use gateway::{Certificate, GatewayConfig};
use h2::client::{ResponseFuture, SendRequest};
use h2::{Reason, SendStream};
use platform_proto::http::TrafficReport;
use platform_transport::{Authority, SERVER_NAME, plain_config};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// What a client sends first, with empty settings.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// The head of such a frame.
const GOAWAY: &[u8] = b"\0\0\x08\x07\0\0\0\0\0";

/// A gateway with a certificate in front of one replica.
struct Served {
    running: Running,
    coordinator: Coordinator,
    replica: Replica,
    authority: Authority,
    _folder: TempDir,
}

impl Served {
    async fn start(adjust: impl FnOnce(&mut GatewayConfig)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let coordinator = Coordinator::start().await;
        let replica = Replica::start(folder.path(), "a");
        coordinator.serve(&[(1, 100, &[&replica])]);
        let authority = Authority::new(SystemTime::now()).unwrap();
        let request = platform_transport::Request::new().unwrap();
        let subject = "platform://coordinator/1/c1".parse().unwrap();
        let chain = authority.certify(&request.request_pem, &subject, &[], SystemTime::now());
        let mut config = config(&coordinator);
        config.certificate = Some(Certificate {
            chain: chain.unwrap(),
            key: request.key_pem,
        });
        adjust(&mut config);
        Self {
            running: Running::start(config).await,
            coordinator,
            replica,
            authority,
            _folder: folder,
        }
    }

    /// Offers these protocols, and checks that the first is chosen.
    async fn dial(&self, protocols: &[&str]) -> TlsStream<TcpStream> {
        let mut trust = plain_config(Some(self.authority.certificate_pem())).unwrap();
        trust.alpn_protocols = protocols
            .iter()
            .map(|name| name.as_bytes().into())
            .collect();
        let stream = TcpStream::connect(self.running.address).await.unwrap();
        stream.set_nodelay(true).unwrap();
        let name = SERVER_NAME.try_into().unwrap();
        let stream = TlsConnector::from(Arc::new(trust)).connect(name, stream);
        let stream = stream.await.unwrap();
        let expected = protocols.first().map(|name| name.as_bytes());
        assert_eq!(stream.get_ref().1.alpn_protocol(), expected);
        stream
    }

    async fn connect(&self) -> Client {
        let stream = self.dial(&["h2", "http/1.1"]).await;
        // One answer that is not read leaves room for the others.
        let mut builder = h2::client::Builder::new();
        builder.initial_connection_window_size(1 << 24);
        let (sender, connection) = builder.handshake(stream).await.unwrap();
        Client {
            sender,
            connection: tokio::spawn(connection),
        }
    }

    /// Waits until the gateway reports so many ended requests and none in flight. Returns how many it has reported.
    async fn until_ended(&self, count: u64) -> u64 {
        let has_ended = |reports: &[TrafficReport]| {
            let versions = || reports.iter().flat_map(|report| &report.versions);
            versions().map(|version| version.requests).sum::<u64>() >= count
                && versions()
                    .next_back()
                    .is_some_and(|last| last.in_flight == 0)
        };
        self.coordinator.until("of their end", has_ended).await[&1].requests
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
        let (answer, mut stream) = self.begin(head).unwrap();
        stream.send_data(body.into(), true).unwrap();
        answer
    }

    async fn ask(&mut self, head: Builder, body: impl Into<Bytes>) -> Heard {
        read(self.send(head, body)).await.unwrap()
    }
}

async fn read(answer: ResponseFuture) -> Result<Heard, h2::Error> {
    let (head, mut stream) = answer.await?.into_parts();
    let mut body = Vec::new();
    while let Some(chunk) = stream.data().await {
        let chunk = chunk?;
        stream.flow_control().release_capacity(chunk.len())?;
        body.extend(chunk);
    }
    Ok(Heard {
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
async fn requests_of_one_connection_are_at_the_replica_together_and_each_gets_its_own_answer() {
    let served = Served::start(|_| ()).await;
    served.replica.manners.is_open.send_replace(false);
    let mut client = served.connect().await;
    let answers: Vec<_> = (0..20)
        .map(|number| client.send(post("/churn"), number.to_string()))
        .collect();
    served.replica.until_begun(20).await;
    served.replica.manners.is_open.send_replace(true);
    for (number, answer) in answers.into_iter().enumerate() {
        let heard = read(answer).await.unwrap();
        assert_eq!(heard.json()["given"], number.to_string());
    }
}

#[tokio::test]
async fn callers_that_do_not_ask_for_http2_get_http1() {
    let served = Served::start(|_| ()).await;
    for protocols in [&["http/1.1"][..], &[]] {
        let mut stream = served.dial(protocols).await;
        let request = format!(
            "GET /churn HTTP/1.1\r\nhost: a\r\nauthorization: {ANA}\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut heard = String::new();
        stream.read_to_string(&mut heard).await.unwrap();
        assert!(heard.starts_with("HTTP/1.1 200 "), "{heard}");
    }
}

#[tokio::test]
async fn the_replica_gets_the_headers_of_http1_and_never_the_token() {
    let served = Served::start(|_| ()).await;
    let request = post("/churn/v1/count?a=1")
        .header(header::COOKIE, "a=1")
        .header(header::COOKIE, "b=2")
        .header(header::TE, "trailers");
    let heard = served.connect().await.ask(request, "123").await;
    assert_eq!(heard.body, "3");
    let (path, headers) = served.replica.manners.seen.lock().unwrap().remove(0);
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
            heard.headers["x-request-id"].to_str().unwrap(),
        ),
    ];
    assert_eq!(headers, expected);
}

#[tokio::test]
async fn every_request_needs_a_token_also_on_a_connection_that_has_shown_one() {
    let served = Served::start(|_| ()).await;
    let mut client = served.connect().await;
    client.ask(post("/churn"), "1").await.replica();
    let heard = client.ask(anonymous("/churn"), "1").await;
    assert_eq!(heard.json()["code"], "unauthenticated");
    let heard = client
        .ask(anonymous("/churn").method(Method::HEAD), "")
        .await;
    assert_eq!(
        (heard.status, heard.body.len()),
        (StatusCode::UNAUTHORIZED, 0)
    );
    assert_eq!(served.replica.manners.seen.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn heads_and_bodies_pass_up_to_their_limits_and_a_refusal_leaves_the_connection_open() {
    const LARGEST_BYTES: usize = 2 << 20;
    let served = Served::start(|config| config.largest_body_bytes = LARGEST_BYTES as u64).await;
    let mut client = served.connect().await;
    let long = |bytes| post("/churn/count").header("x-much", "x".repeat(bytes));
    let many = |count| (0..count).fold(post("/churn/count"), |head, _| head.header("x-one", "1"));
    let declared = |bytes| post("/churn/count").header(header::CONTENT_LENGTH, bytes);
    for (head, bytes, status) in [
        (long(40_000), 0, 431),
        (long(20_000), 0, 200),
        (many(100), 0, 431),
        (many(50), 0, 200),
        (declared(LARGEST_BYTES + 1), LARGEST_BYTES + 1, 413),
        (declared(LARGEST_BYTES), LARGEST_BYTES, 200),
        (post("/churn/count"), LARGEST_BYTES + 1, 413),
        (post("/churn/count"), LARGEST_BYTES, 200),
    ] {
        let heard = client.ask(head, vec![7; bytes]).await;
        assert_eq!(heard.status, status, "{bytes} bytes: {heard:?}");
        if status == 200 {
            assert_eq!(heard.body, bytes.to_string());
        }
    }
    assert_eq!(client.sender.current_max_send_streams(), 100);
}

#[tokio::test]
async fn requests_beyond_what_the_gateway_can_take_are_refused_until_others_end() {
    let served = Served::start(|config| config.most_requests = 2).await;
    let mut client = served.connect().await;
    // One is in the middle of its answer, and one waits for it.
    let (echo, mut upload) = client.begin(post("/churn/echo")).unwrap();
    upload.send_data(vec![7; 100_000].into(), false).unwrap();
    let _echo = echo.await.unwrap();
    served.replica.manners.is_open.send_replace(false);
    let waiting = client.send(post("/churn"), "1");
    served.replica.until_begun(1).await;
    let heard = client.ask(post("/churn"), "1").await;
    assert_eq!(heard.status, StatusCode::SERVICE_UNAVAILABLE);
    assert_eq!(heard.headers[header::RETRY_AFTER], "1");
    assert_eq!(heard.json()["allowed"], "2 requests at once");
    served.replica.manners.is_open.send_replace(true);
    read(waiting).await.unwrap().replica();
    client.ask(post("/churn"), "1").await.replica();
}

#[tokio::test]
async fn a_cancelled_request_ends_at_the_replica_and_a_truncated_one_never_gets_there() {
    let served = Served::start(|_| ()).await;
    let mut client = served.connect().await;
    served.replica.manners.is_open.send_replace(false);
    let (_answer, mut cancelled) = client.begin(post("/churn")).unwrap();
    cancelled.send_data("1".into(), true).unwrap();
    served.replica.until_begun(1).await;
    let declared = post("/churn").header(header::CONTENT_LENGTH, 100);
    let (_answer, mut truncated) = client.begin(declared).unwrap();
    // By this answer the gateway has read the head before it.
    assert_eq!(client.ask(post("/churn/count"), "1").await.body, "1");
    truncated.send_reset(Reason::NO_ERROR);
    cancelled.send_reset(Reason::CANCEL);
    assert_eq!(client.ask(post("/churn/count"), "1").await.body, "1");
    assert_eq!(served.until_ended(3).await, 3);
}

#[tokio::test]
async fn a_quiet_connection_is_closed_and_one_that_waits_for_a_replica_is_not() {
    let served = Served::start(|config| config.quiet_for = Duration::from_secs(1)).await;
    served.replica.manners.is_open.send_replace(false);
    let mut client = served.connect().await;
    let waiting = client.send(post("/churn"), "1");
    served.replica.until_begun(1).await;
    // The end of another request must not hide the one that waits.
    assert_eq!(client.ask(post("/churn/count"), "1").await.body, "1");
    // Two periods pass while these two are closed, one after the other.
    let mut quiet = served.dial(&["http/1.1"]).await;
    assert_eq!(quiet.read(&mut [0]).await.unwrap(), 0);
    let (mut quiet, mut heard) = (served.dial(&["h2"]).await, Vec::new());
    quiet.write_all(PREFACE).await.unwrap();
    // It ends without the close_notify of TLS, which rustls reports as an error.
    let _ = quiet.read_to_end(&mut heard).await;
    assert!(
        heard.windows(GOAWAY.len()).any(|head| head == GOAWAY),
        "{heard:?}"
    );
    served.replica.manners.is_open.send_replace(true);
    assert_eq!(read(waiting).await.unwrap().replica(), "a");
    let _ = client.connection.await.unwrap();
}

#[tokio::test]
async fn an_answer_that_is_not_read_frees_its_replica_however_busy_the_connection_is() {
    let served = Served::start(|config| config.quiet_for = Duration::from_secs(1)).await;
    let mut client = served.connect().await;
    let unread = client.send(post("/churn/echo"), vec![7; 8 << 20]);
    let _unread = unread.await.unwrap();
    let health = || anonymous("/healthz").method(Method::GET);
    while let Ok((answer, _stream)) = client.begin(health()) {
        let _ = read(answer).await;
    }
    assert_eq!(served.until_ended(1).await, 1);
}

#[tokio::test]
async fn a_gateway_that_leaves_takes_no_new_requests_and_answers_those_it_has() {
    let served = Served::start(|config| config.linger = Duration::from_secs(3_600)).await;
    served.replica.manners.is_open.send_replace(false);
    let mut client = served.connect().await;
    let last = client.send(post("/churn"), "1");
    served.replica.until_begun(1).await;
    served.running.stops.cancel();
    let refused = loop {
        match client.begin(anonymous("/healthz").method(Method::GET)) {
            Ok((answer, _stream)) => drop(read(answer).await),
            Err(refused) => break refused,
        }
    };
    assert!(refused.is_go_away() && refused.reason() == Some(Reason::NO_ERROR));
    served.replica.manners.is_open.send_replace(true);
    assert_eq!(read(last).await.unwrap().replica(), "a");
    // While it lingers, a new connection still learns that it leaves.
    let health = anonymous("/healthz").method(Method::GET);
    let heard = served.connect().await.ask(health, "").await;
    assert_eq!(heard.status, StatusCode::SERVICE_UNAVAILABLE);
}

#[tokio::test]
async fn a_gateway_that_ends_waits_for_requests_and_not_for_an_idle_caller_that_does_not_read() {
    let mut served = Served::start(|config| {
        config.stop_within = Duration::from_secs(3_600);
        config.quiet_for = Duration::from_secs(3_600);
    })
    .await;
    // As a blocking client between two requests: nobody drives its connection.
    let (mut sender, mut idle) = h2::client::handshake(served.dial(&["h2"]).await)
        .await
        .unwrap();
    let request = post("/churn").body(()).unwrap();
    let (answer, _) = sender.send_request(request, true).unwrap();
    tokio::select! {
        heard = read(answer) => assert_eq!(heard.unwrap().replica(), "a"),
        ended = &mut idle => panic!("{ended:?}"),
    }
    served.replica.manners.is_open.send_replace(false);
    let mut client = served.connect().await;
    let last = client.send(post("/churn"), "1");
    served.replica.until_begun(2).await;
    served.running.stops.cancel();
    let ended = tokio::spawn(served.running.gateway.take().unwrap().wait());
    while TcpStream::connect(served.running.address).await.is_ok() {}
    assert!(!ended.is_finished());
    served.replica.manners.is_open.send_replace(true);
    assert_eq!(read(last).await.unwrap().replica(), "a");
    ended.await.unwrap();
    assert_eq!(served.until_ended(2).await, 2);
}

#[tokio::test]
async fn requests_that_do_not_end_are_cut_off_and_reported() {
    let mut served = Served::start(|config| config.stop_within = Duration::ZERO).await;
    served.replica.manners.is_open.send_replace(false);
    let mut client = served.connect().await;
    let last = client.send(post("/churn"), "1");
    served.replica.until_begun(1).await;
    served.running.stops.cancel();
    served.running.gateway.take().unwrap().wait().await;
    assert!(read(last).await.is_err());
    assert_eq!(served.until_ended(1).await, 1);
}
