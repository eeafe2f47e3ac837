//! A mock coordinator, mock replicas and an HTTP client, all on real sockets.

use axum::Json;
use axum::Router;
use axum::body::Body;
use axum::extract::{Path as UrlPath, Query, State};
use axum::http::{HeaderMap, Request, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use bytes::Bytes;
use gateway::{Gateway, GatewayConfig};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{Client, Error};
use hyper_util::rt::TokioExecutor;
use platform_proto::http::{
    ErrorBody, ModelRoute, ReplicaEnd, ReplicaRoute, RouteTable, TrafficReceipt, TrafficReport,
    VersionRoute, VersionTraffic, Whoami, WorkspaceRoute,
};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::{TcpListener, UnixListener};
use tokio::runtime::Runtime;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub const ANA: &str = "Bearer ana";

/// A dedicated runtime for a mock server. Dropping it closes all connections, like `kill -9`.
struct ServerRuntime(Option<Runtime>);

impl ServerRuntime {
    fn new() -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        Self(Some(runtime.unwrap()))
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.as_ref().unwrap().spawn(task);
    }
}

impl Drop for ServerRuntime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub struct CoordinatorState {
    pub table: watch::Sender<RouteTable>,
    /// Index of the routing table that the gateway has applied, taken from the `after` parameter of its last poll.
    applied: watch::Sender<u64>,
    reports: watch::Sender<Vec<TrafficReport>>,
    pub whoami_calls: AtomicU64,
    /// Why each replica ended, by replica id. A query about any other replica returns 404.
    pub ends: Mutex<HashMap<String, ReplicaEnd>>,
}

pub struct MockCoordinator {
    pub state: Arc<CoordinatorState>,
    address: SocketAddr,
    runtime: Option<ServerRuntime>,
}

impl MockCoordinator {
    pub async fn start() -> Self {
        let state = CoordinatorState {
            table: watch::Sender::new(RouteTable::default()),
            applied: watch::Sender::new(0),
            reports: watch::Sender::new(Vec::new()),
            whoami_calls: AtomicU64::new(0),
            ends: Mutex::default(),
        };
        let mut coordinator = Self {
            state: Arc::new(state),
            address: "127.0.0.1:0".parse().unwrap(),
            runtime: None,
        };
        coordinator.listen().await;
        coordinator
    }

    pub fn stop(&mut self) {
        self.runtime = None;
    }

    pub async fn listen(&mut self) {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(self.address).unwrap();
        let listener = socket.listen(64).unwrap();
        self.address = listener.local_addr().unwrap();
        let listener = listener.into_std().unwrap();
        let routes = Router::new()
            .route("/v1/routes", get(routes))
            .route("/v1/routes/replicas/{replica}", get(replica_end))
            .route("/v1/traffic", post(traffic))
            .route("/v1/whoami", get(whoami))
            .with_state(Arc::clone(&self.state));
        let runtime = ServerRuntime::new();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener).unwrap();
            axum::serve(listener, routes).await.unwrap();
        });
        self.runtime = Some(runtime);
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Publishes a routing table with these versions of the model `churn`, and returns the table's index.
    pub fn serve(&self, versions: &[(u64, u32, &[&MockReplica])]) -> u64 {
        let versions = versions
            .iter()
            .map(|(version, weight_percent, replicas)| VersionRoute {
                version: *version,
                weight_percent: *weight_percent,
                canary: false,
                stateful: false,
                shadow_percent: 0,
                replicas: replicas.iter().map(|replica| replica.route()).collect(),
                ..VersionRoute::default()
            });
        self.serve_routes(versions.collect())
    }

    pub fn serve_routes(&self, versions: Vec<VersionRoute>) -> u64 {
        self.state.table.send_modify(|table| {
            table.index += 1;
            table.models = vec![ModelRoute {
                token_limits: Default::default(),
                model: "churn".to_owned(),
                tenant: "research".to_owned(),
                versions,
            }];
        });
        self.state.table.borrow().index
    }

    pub fn serve_workspaces(&self, workspaces: Vec<WorkspaceRoute>) {
        self.state.table.send_modify(|table| {
            table.index += 1;
            table.workspaces = workspaces;
        });
    }

    /// Waits until new requests use routing table `index`. Requests routed by older tables may still be in flight.
    pub async fn wait_until_applied(&self, index: u64) {
        let mut applied = self.state.applied.subscribe();
        let applied = applied.wait_for(|applied| *applied >= index);
        let waited = tokio::time::timeout(Duration::from_secs(60), applied).await;
        waited
            .expect("the gateway should poll for the next table")
            .unwrap();
    }

    /// Waits until the traffic reports satisfy `condition`, and returns the totals by version.
    pub async fn wait_for_reports(
        &self,
        what: &str,
        condition: impl Fn(&[TrafficReport]) -> bool,
    ) -> HashMap<u64, VersionTraffic> {
        let mut reports = self.state.reports.subscribe();
        let waited = tokio::time::timeout(
            Duration::from_secs(30),
            reports.wait_for(|reports| condition(reports)),
        )
        .await;
        let reports = waited
            .unwrap_or_else(|_| panic!("timed out waiting for {what}"))
            .unwrap()
            .clone();
        let mut sums: HashMap<u64, VersionTraffic> = HashMap::new();
        for version in reports.into_iter().flat_map(|report| report.versions) {
            let sum = sums.entry(version.version).or_default();
            sum.requests += version.requests;
            sum.errors += version.errors;
            sum.trials += version.trials;
            sum.in_flight = version.in_flight;
        }
        sums
    }

    /// Waits until the gateway has applied routing table `index` and completed all requests routed by older tables.
    pub async fn wait_until_drained(&self, index: u64) -> HashMap<u64, VersionTraffic> {
        let settled =
            |reports: &[TrafficReport]| reports.last().is_some_and(|last| last.routes >= index);
        self.wait_for_reports("older routing tables to drain", settled)
            .await
    }
}

fn error_response(status: StatusCode) -> Response {
    (status, Json(ErrorBody::default())).into_response()
}

fn is_gateway(headers: &HeaderMap) -> bool {
    headers
        .get(header::AUTHORIZATION)
        .is_some_and(|token| token == "Bearer gateway")
}

async fn routes(
    State(state): State<Arc<CoordinatorState>>,
    Query(query): Query<HashMap<String, u64>>,
    headers: HeaderMap,
) -> Response {
    if !is_gateway(&headers) {
        return error_response(StatusCode::UNAUTHORIZED);
    }
    if let Some(after) = query.get("after") {
        state.applied.send_replace(*after);
    }
    let mut tables = state.table.subscribe();
    let table = tables
        .wait_for(|table| query.get("after") != Some(&table.index))
        .await;
    Json(table.unwrap().clone()).into_response()
}

async fn replica_end(
    State(state): State<Arc<CoordinatorState>>,
    UrlPath(replica): UrlPath<String>,
    headers: HeaderMap,
) -> Response {
    if !is_gateway(&headers) {
        return error_response(StatusCode::UNAUTHORIZED);
    }
    match state.ends.lock().unwrap().get(&replica) {
        Some(end) => Json(end).into_response(),
        None => error_response(StatusCode::NOT_FOUND),
    }
}

async fn traffic(
    State(state): State<Arc<CoordinatorState>>,
    headers: HeaderMap,
    Json(report): Json<TrafficReport>,
) -> Response {
    if !is_gateway(&headers) {
        return error_response(StatusCode::UNAUTHORIZED);
    }
    state.reports.send_modify(|reports| reports.push(report));
    Json(TrafficReceipt {
        accepts_usage: true,
        tokens_stored: true,
        ..TrafficReceipt::default()
    })
    .into_response()
}

async fn whoami(State(state): State<Arc<CoordinatorState>>, headers: HeaderMap) -> Response {
    state.whoami_calls.fetch_add(1, Ordering::Relaxed);
    if headers
        .get(header::AUTHORIZATION)
        .is_none_or(|token| token != ANA)
    {
        return error_response(StatusCode::UNAUTHORIZED);
    }
    let whoami = Whoami {
        memberships: Vec::new(),
        user: "ana".to_owned(),
        tenant: "research".to_owned(),
        role: "member".to_owned(),
        token: "tok-1".to_owned(),
        server_version: "0".to_owned(),
        simulated: false,
        currency: "EUR".to_owned(),
        tenants: None,
        sample_data: false,
    };
    Json(whoami).into_response()
}

/// A mock replica's behaviour and recorded requests.
pub struct ReplicaState {
    name: String,
    /// Gate that blocks predictions while it is `false`.
    pub is_open: watch::Sender<bool>,
    pub started: watch::Sender<u64>,
    /// Whether to return 503, as an overloaded replica does.
    pub is_overloaded: AtomicBool,
    pub has_example: AtomicBool,
    pub requests: Mutex<Vec<(String, HeaderMap)>>,
}

pub struct MockReplica {
    pub state: Arc<ReplicaState>,
    socket: PathBuf,
    runtime: Option<ServerRuntime>,
}

impl MockReplica {
    pub fn start(folder: &Path, name: &str) -> Self {
        let mut replica = Self {
            state: Arc::new(ReplicaState {
                name: name.to_owned(),
                is_open: watch::Sender::new(true),
                started: watch::Sender::new(0),
                is_overloaded: AtomicBool::new(false),
                has_example: AtomicBool::new(true),
                requests: Mutex::default(),
            }),
            socket: folder.join(name),
            runtime: None,
        };
        replica.listen();
        replica
    }

    pub fn listen(&mut self) {
        let routes = Router::new()
            .route("/predict", post(predict))
            .route("/example", post(example))
            .route("/echo", post(|body: Body| async { body }))
            .route("/count", post(count))
            .route("/openapi.json", get(|| async { "{}" }))
            .fallback(|| async { "elsewhere" })
            .layer(axum::middleware::from_fn_with_state(
                Arc::clone(&self.state),
                record_request,
            ))
            .layer(axum::extract::DefaultBodyLimit::disable())
            .with_state(Arc::clone(&self.state));
        let _ = std::fs::remove_file(&self.socket);
        let listener = std::os::unix::net::UnixListener::bind(&self.socket).unwrap();
        listener.set_nonblocking(true).unwrap();
        let runtime = ServerRuntime::new();
        runtime.spawn(async move {
            axum::serve(UnixListener::from_std(listener).unwrap(), routes)
                .await
                .unwrap();
        });
        self.runtime = Some(runtime);
    }

    /// Simulates `kill -9`: the socket file remains, but nothing listens on it.
    pub fn kill(&mut self) {
        self.runtime = None;
    }

    pub fn route(&self) -> ReplicaRoute {
        ReplicaRoute {
            id: self.state.name.clone(),
            endpoint: format!("unix:{}", self.socket.display()),
        }
    }

    /// Waits until this replica has started `count` predictions.
    pub async fn wait_for_requests(&self, count: u64) {
        let mut started = self.state.started.subscribe();
        let waited = tokio::time::timeout(
            Duration::from_secs(30),
            started.wait_for(|started| *started >= count),
        )
        .await;
        waited
            .expect("timed out waiting for requests to reach the replica")
            .unwrap();
    }

    pub fn started(&self) -> u64 {
        *self.state.started.borrow()
    }
}

async fn record_request(
    State(state): State<Arc<ReplicaState>>,
    request: Request<Body>,
    next: Next,
) -> Response {
    let seen = (request.uri().to_string(), request.headers().clone());
    state.requests.lock().unwrap().push(seen);
    next.run(request).await
}

async fn predict(State(state): State<Arc<ReplicaState>>, body: Bytes) -> Response {
    if state.is_overloaded.load(Ordering::Relaxed) {
        let error = Json(json!({"error": "32 requests wait already"}));
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            [(header::RETRY_AFTER, "1")],
            error,
        )
            .into_response();
    }
    state.started.send_modify(|started| *started += 1);
    let mut is_open = state.is_open.subscribe();
    is_open.wait_for(|is_open| *is_open).await.unwrap();
    let given = String::from_utf8_lossy(&body).into_owned();
    Json(json!({"replica": state.name, "given": given})).into_response()
}

async fn example(State(state): State<Arc<ReplicaState>>) -> Response {
    match state.has_example.load(Ordering::Relaxed) {
        true => predict(State(state), Bytes::new()).await,
        false => (StatusCode::NOT_FOUND, "no example").into_response(),
    }
}

async fn count(mut body: Body) -> String {
    let mut count = 0;
    while let Some(Ok(frame)) = body.frame().await {
        count += frame.data_ref().map_or(0, Bytes::len);
    }
    count.to_string()
}

/// Returns the default test configuration for a gateway that uses `coordinator`.
pub fn config(coordinator: &MockCoordinator) -> GatewayConfig {
    let address = "127.0.0.1:0".parse().unwrap();
    GatewayConfig::new(address, coordinator.url(), "gateway".to_owned())
}

/// A gateway, stopped when this is dropped.
pub struct TestGateway {
    pub gateway: Option<Gateway>,
    pub address: SocketAddr,
    pub shutdown: CancellationToken,
    pub caller: TestClient,
}

impl TestGateway {
    pub async fn start(config: GatewayConfig) -> Self {
        let shutdown = CancellationToken::new();
        let gateway = gateway::start(config, shutdown.clone()).await.unwrap();
        Self {
            address: gateway.address,
            caller: TestClient::new(gateway.address),
            gateway: Some(gateway),
            shutdown,
        }
    }
}

impl Drop for TestGateway {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}

/// A response with its complete body.
#[derive(Debug)]
pub struct TestResponse {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl TestResponse {
    pub async fn read(response: Response<Incoming>) -> Result<Self, String> {
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(|error| format!("{error:?}"))?;
        Ok(Self {
            status: head.status,
            headers: head.headers,
            body: body.to_bytes(),
        })
    }

    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn replica(&self) -> String {
        assert_eq!(self.status, 200, "{self:?}");
        self.json()["replica"].as_str().unwrap().to_owned()
    }
}

/// An HTTP client with keep-alive connections.
#[derive(Clone)]
pub struct TestClient {
    address: SocketAddr,
    http: Client<HttpConnector, Body>,
}

impl TestClient {
    pub fn new(address: SocketAddr) -> Self {
        let http = Client::builder(TokioExecutor::new()).build_http();
        Self { address, http }
    }

    /// Sends a request without reading the response body.
    pub async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Error> {
        let path = request.uri().to_string();
        let url = format!("http://{}{path}", self.address);
        *request.uri_mut() = url.parse().unwrap();
        self.http.request(request).await
    }

    pub async fn fetch(&self, request: Request<Body>) -> Result<TestResponse, String> {
        let response = self.send(request).await;
        TestResponse::read(response.map_err(|error| format!("{error:?}"))?).await
    }

    pub async fn is_healthy(&self) -> bool {
        let health = Request::get("/healthz").body(Body::empty()).unwrap();
        self.fetch(health)
            .await
            .is_ok_and(|response| response.status == StatusCode::OK)
    }

    pub async fn post(&self, path: &str, body: impl Into<Body>) -> TestResponse {
        self.fetch(post_to(path, body)).await.unwrap()
    }

    pub async fn get(&self, path: &str) -> TestResponse {
        let request = Request::get(path).header(header::AUTHORIZATION, ANA);
        self.fetch(request.body(Body::empty()).unwrap())
            .await
            .unwrap()
    }
}

pub fn post_to(path: &str, body: impl Into<Body>) -> Request<Body> {
    let request = Request::post(path).header(header::AUTHORIZATION, ANA);
    request.body(body.into()).unwrap()
}
