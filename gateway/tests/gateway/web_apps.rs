//! Services that are web apps: paths, sessions, retries, streams, time limits and CORS.

use crate::support::{ANA, MockCoordinator, MockReplica, TestGateway, TestResponse, config};
use axum::body::Body;
use axum::http::{Request, header};
use platform_proto::http::{ReplicaEnd, ReplicaRoute, TrafficReport, VersionRoute};
use std::sync::atomic::Ordering;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixListener};

const TOKEN: (&str, &str) = ("authorization", ANA);
const HTML: (&str, &str) = ("accept", "text/html,*/*");

struct Fixture {
    coordinator: MockCoordinator,
    gateway: TestGateway,
    a: MockReplica,
    b: MockReplica,
    folder: TempDir,
}

impl Fixture {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let coordinator = MockCoordinator::start().await;
        Self {
            gateway: TestGateway::start(config(&coordinator)).await,
            coordinator,
            a: MockReplica::start(folder.path(), "a"),
            b: MockReplica::start(folder.path(), "b"),
            folder,
        }
    }

    async fn serve(&self, versions: Vec<VersionRoute>) {
        let index = self.coordinator.serve_routes(versions);
        self.coordinator.wait_until_applied(index).await;
    }

    async fn send(&self, method: &str, path: &str, headers: &[(&str, &str)]) -> TestResponse {
        let request = Request::builder().method(method).uri(path);
        let request = headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        });
        self.gateway
            .caller
            .fetch(request.body(Body::empty()).unwrap())
            .await
            .unwrap()
    }

    /// Returns a replica whose bytes the test writes itself.
    fn raw_replica(&self) -> (UnixListener, ReplicaRoute) {
        let path = self.folder.path().join("raw");
        let route = ReplicaRoute {
            id: "raw".to_owned(),
            endpoint: format!("unix:{}", path.display()),
        };
        (UnixListener::bind(path).unwrap(), route)
    }

    async fn wait_for_load(&self, in_flight: u64, streams: u64) {
        let has_load = |reports: &[TrafficReport]| {
            let latest = reports
                .iter()
                .flat_map(|report| &report.versions)
                .next_back();
            latest
                .is_some_and(|version| (version.in_flight, version.streams) == (in_flight, streams))
        };
        self.coordinator
            .wait_for_reports("the load", has_load)
            .await;
    }
}

fn app(version: u64, weight_percent: u32, replicas: Vec<ReplicaRoute>) -> VersionRoute {
    VersionRoute {
        version,
        weight_percent,
        service: Some(Default::default()),
        replicas,
        ..VersionRoute::default()
    }
}

async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        let byte = tokio::time::timeout(Duration::from_secs(30), stream.read_u8()).await;
        text.push(byte.expect(&text).expect(&text).into());
    }
    text
}

#[tokio::test]
async fn app_owns_every_path_below_its_name() {
    let fixture = Fixture::start().await;
    let canary = VersionRoute {
        canary: true,
        ..app(2, 0, vec![fixture.b.route()])
    };
    fixture
        .serve(vec![app(1, 100, vec![fixture.a.route()]), canary])
        .await;
    for (method, path, replica, prefix, forwarded) in [
        ("GET", "/churn/", &fixture.a, "/churn", "/"),
        ("POST", "/churn?a=1", &fixture.a, "/churn", "/?a=1"),
        (
            "DELETE",
            "/churn/v2/a%2Fb",
            &fixture.a,
            "/churn",
            "/v2/a%2Fb",
        ),
        ("OPTIONS", "/churn@2/v1/", &fixture.b, "/churn@2", "/v1/"),
    ] {
        assert_eq!(fixture.send(method, path, &[TOKEN]).await.status, 200);
        let (seen, headers) = replica.state.requests.lock().unwrap().remove(0);
        assert_eq!(seen, forwarded);
        assert_eq!(headers["x-forwarded-prefix"], prefix);
        assert_eq!(headers[header::HOST], fixture.gateway.address.to_string());
    }
    let redirect = fixture.send("GET", "/churn?a=1", &[HTML]).await;
    assert_eq!(redirect.headers[header::LOCATION], "/churn/?a=1");
    let staged_page = format!("http://{}/churn@2/docs", fixture.gateway.address);
    let redirect = fixture
        .send("POST", "/churn/items", &[("referer", &staged_page)])
        .await;
    assert_eq!(redirect.headers[header::LOCATION], "/churn@2/items");
    let missing = fixture.send("GET", "/churn@3/", &[TOKEN]).await;
    assert_eq!(missing.json()["allowed"], "/churn, /churn@1, /churn@2");
}

#[tokio::test]
async fn browser_stays_on_its_replica_until_the_version_loses_its_traffic() {
    let fixture = Fixture::start().await;
    let split = |percent| {
        vec![
            app(1, 100 - percent, vec![fixture.a.route()]),
            app(2, percent, vec![fixture.b.route()]),
        ]
    };
    fixture.serve(split(100)).await;
    let api = fixture.send("GET", "/churn/", &[TOKEN]).await;
    assert!(!api.headers.contains_key(header::SET_COOKIE));
    let page = fixture.send("GET", "/churn/", &[TOKEN, HTML]).await;
    let (cookie, _) = page.headers[header::SET_COOKIE]
        .to_str()
        .unwrap()
        .split_once(';')
        .unwrap();
    let session = [TOKEN, ("cookie", cookie)];
    fixture.serve(split(10)).await;
    for _ in 0..5 {
        assert_eq!(
            fixture
                .send("POST", "/churn/predict", &session)
                .await
                .replica(),
            "b"
        );
    }
    fixture.serve(split(0)).await;
    let moved = fixture.send("POST", "/churn/predict", &session).await;
    assert_eq!(moved.replica(), "a");
    assert!(
        moved.headers[header::SET_COOKIE]
            .as_bytes()
            .starts_with(b"platform-replica=a;")
    );
}

#[tokio::test]
async fn post_that_reached_an_app_is_not_repeated() {
    let fixture = Fixture::start().await;
    let (listener, raw) = fixture.raw_replica();
    fixture
        .serve(vec![app(
            1,
            100,
            vec![fixture.a.route(), fixture.b.route(), raw],
        )])
        .await;
    fixture.a.state.is_overloaded.store(true, Ordering::Relaxed);
    let post = async |cookie| {
        fixture
            .send("POST", "/churn/predict", &[TOKEN, ("cookie", cookie)])
            .await
            .status
    };
    assert_eq!(post("platform-replica=a").await, 503);

    fixture
        .coordinator
        .state
        .ends
        .lock()
        .unwrap()
        .insert("raw".to_owned(), ReplicaEnd { crash: None });
    let hang_up = async { read_until(&mut listener.accept().await.unwrap().0, "\r\n\r\n").await };
    assert_eq!(tokio::join!(post("platform-replica=raw"), hang_up).0, 502);
    assert_eq!(fixture.b.started(), 0);
}

#[tokio::test]
async fn streams_outlast_the_time_limit_and_the_removal_of_their_replica() {
    let fixture = Fixture::start().await;
    let (listener, raw) = fixture.raw_replica();
    fixture
        .serve(vec![VersionRoute {
            timeout_ms: Some(2_000),
            ..app(1, 100, vec![raw])
        }])
        .await;
    let upgrade = "connection: Upgrade\r\nupgrade: websocket\r\n";
    let mut streams = Vec::new();
    for (request_headers, status, response_headers) in [
        (upgrade, "101 Switching Protocols", upgrade),
        ("", "200 OK", "content-type: text/event-stream\r\n"),
    ] {
        let mut client = TcpStream::connect(fixture.gateway.address).await.unwrap();
        let request = format!(
            "GET /churn/ HTTP/1.1\r\nhost: gw\r\nauthorization: {ANA}\r\n{request_headers}\r\n"
        );
        client.write_all(request.as_bytes()).await.unwrap();
        let (mut replica, _) = listener.accept().await.unwrap();
        assert!(
            read_until(&mut replica, "\r\n\r\n")
                .await
                .contains(request_headers)
        );
        let response = format!("HTTP/1.1 {status}\r\n{response_headers}\r\nfirst");
        replica.write_all(response.as_bytes()).await.unwrap();
        assert!(
            read_until(&mut client, "first")
                .await
                .contains(response_headers)
        );
        streams.push((client, replica));
    }
    assert_eq!(
        fixture
            .send("GET", "/churn/unanswered", &[TOKEN])
            .await
            .status,
        504
    );
    fixture.serve(vec![app(1, 100, Vec::new())]).await;
    fixture.wait_for_load(2, 2).await;
    streams[0].0.write_all(b"ping").await.unwrap();
    read_until(&mut streams[0].1, "ping").await;
    for (mut client, mut replica) in streams {
        replica.write_all(b"last").await.unwrap();
        read_until(&mut client, "last").await;
        drop(client);
        assert!(
            replica.read_u8().await.is_err(),
            "the app should see the client leave"
        );
    }
    fixture.wait_for_load(0, 0).await;
}

#[tokio::test]
async fn only_named_origins_pass_cors() {
    let fixture = Fixture::start().await;
    let (shop, other) = (
        ("origin", "https://shop.example"),
        ("origin", "https://shop.example.org"),
    );
    let model = VersionRoute {
        service: None,
        cors_origins: vec![shop.1.to_owned()],
        ..app(1, 100, vec![fixture.a.route()])
    };
    fixture.serve(vec![model]).await;
    let method = ("access-control-request-method", "POST");
    for (verb, headers, status, is_allowed) in [
        ("OPTIONS", [shop, method], 204, true),
        ("OPTIONS", [other, method], 403, false),
        ("POST", [shop, TOKEN], 200, true),
        ("POST", [other, TOKEN], 200, false),
        ("POST", [shop, method], 401, true),
    ] {
        let response = fixture.send(verb, "/churn/v1", &headers).await;
        assert_eq!(response.status, status, "{headers:?}");
        let allowed = response.headers.get(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        assert_eq!(
            allowed.map(|origin| origin.to_str().unwrap()),
            is_allowed.then_some(shop.1)
        );
    }
}

#[tokio::test]
async fn app_gets_a_caller_that_clients_cannot_set() {
    let fixture = Fixture::start().await;
    fixture
        .serve(vec![app(1, 100, vec![fixture.a.route()])])
        .await;
    let sent = [
        ("x-api-key", "ana"),
        ("x-platform-user", "bo"),
        ("x_platform_user", "bo"),
        ("connection", "x-platform-tenant"),
    ];
    fixture.send("GET", "/churn/", &sent).await;

    let (_, headers) = fixture.a.state.requests.lock().unwrap().pop().unwrap();
    assert_eq!(headers["x-platform-user"], "ana");
    assert_eq!(headers["x-platform-tenant"], "research");
    assert!(headers.values().all(|value| value != "bo"));
    assert!(!headers.contains_key("x-api-key") && !headers.contains_key("authorization"));
}

#[tokio::test]
async fn gradio_job_and_result_reach_one_replica_without_a_cookie() {
    let fixture = Fixture::start().await;
    fixture
        .serve(vec![app(
            1,
            100,
            vec![fixture.a.route(), fixture.b.route()],
        )])
        .await;
    fixture
        .send("POST", "/churn/gradio_api/call/greet", &[TOKEN])
        .await;
    fixture
        .send("GET", "/churn/gradio_api/call/greet/1f", &[TOKEN])
        .await;
    let counts =
        [&fixture.a, &fixture.b].map(|replica| replica.state.requests.lock().unwrap().len());
    assert!(counts.contains(&2), "{counts:?}");
}

#[tokio::test]
async fn deployment_sets_its_own_body_limit() {
    let fixture = Fixture::start().await;
    for (limit, size, status) in [(10, 11, 413), (65 << 20, 65 << 20, 200)] {
        fixture
            .serve(vec![VersionRoute {
                max_body_bytes: Some(limit),
                ..app(1, 100, vec![fixture.a.route()])
            }])
            .await;
        let client = crate::support::TestClient::new(fixture.gateway.address);
        assert_eq!(
            client.post("/churn/count", vec![0_u8; size]).await.status,
            status
        );
    }
}

#[tokio::test]
async fn redirect_reaches_a_route_that_begins_with_the_name_of_the_app() {
    use axum::{response::Redirect, routing::get};
    let fixture = Fixture::start().await;
    let (listener, replica) = fixture.raw_replica();
    let routes = axum::Router::new()
        .route("/", get(|| async { Redirect::to("/churn/users?page=2") }))
        .route("/churn/users", get(|| async { "users" }));
    tokio::spawn(async move { axum::serve(listener, routes).await.unwrap() });
    fixture.serve(vec![app(1, 100, vec![replica])]).await;

    let mut response = fixture.send("GET", "/churn/", &[TOKEN]).await;
    for location in ["/churn/users?page=2", "/churn/churn/users?page=2"] {
        assert_eq!(response.headers[header::LOCATION], location);
        response = fixture.send("GET", location, &[TOKEN]).await;
    }
    assert_eq!(response.body, "users");
    assert_eq!(
        fixture.send("GET", "/churn/users", &[TOKEN]).await.status,
        404
    );
}

#[tokio::test]
async fn visitor_without_a_session_gets_a_link_to_the_console() {
    let fixture = Fixture::start().await;
    let page = fixture
        .send(
            "GET",
            "/churn/",
            &[("accept", "text/html,application/xhtml+xml")],
        )
        .await;
    let link = format!("href=\"{}/#/models/churn\"", fixture.coordinator.url());
    assert!(
        String::from_utf8_lossy(&page.body).contains(&link),
        "{page:?}"
    );
}
