//! Compares the MLflow API with MLflow's own server: `log-batch` throughput with ten metrics, and search latency. The
//! baseline needs `mlflow` on the PATH (`pip install mlflow`); without it, no ratio is reported.

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use platform_benches::{percentile_ms, print, three_sizes, time_calls};
use platform_e2e::Platform;
use serde_json::{Value, json};
use std::io::Write as _;
use std::net::{SocketAddr, TcpListener};
use std::ops::Range;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::sync::Mutex;

const CALLERS: usize = 8;
const MEASURE_DURATION: Duration = Duration::from_secs(5);
const METRICS: u64 = 10;
const RUNS: u64 = 10_000;
const PAGE_SIZE: u64 = 100;
/// Maximum repetitions per search. After [`MIN_ROUNDS`], repetition stops once [`MEASURE_DURATION`] has passed.
const MAX_ROUNDS: usize = 41;
const MIN_ROUNDS: usize = 5;
/// Search queries as (name, filter, order).
const SEARCHES: [(&str, &str, &[&str]); 5] = [
    ("newest", "", &[]),
    ("common tag", "tags.team = 'nlp'", &[]),
    ("rare tag", "tags.release = 'candidate'", &[]),
    (
        "metric filter and order",
        "metrics.loss < 0.5 and params.lr != '3'",
        &["metrics.loss ASC"],
    ),
    ("parameter order", "", &["params.lr ASC"]),
];

/// Builds a run for the search benchmark. 25 % of runs match the "common tag" query and 1 % the "rare tag" query.
fn searched_run(number: u64) -> Value {
    let team = ["nlp", "vision", "speech", "ads"][number as usize % 4];
    let mut tags = vec![json!({ "key": "team", "value": team })];
    if number.is_multiple_of(100) {
        tags.push(json!({ "key": "release", "value": "candidate" }));
    }
    let loss = (number * 7919 % 10_007) as f64 / 10_007.0;
    json!({
        "run_name": format!("run {number}"),
        "start_time": (number + 1) * 1000,
        "tags": tags,
        "params": [{ "key": "lr", "value": (number % 10).to_string() }],
        "metrics": [{ "key": "loss", "value": loss, "timestamp": 1, "step": 1 }],
    })
}

type Connection = SendRequest<Full<Bytes>>;

/// A server under test, with one connection per client.
struct Server {
    address: SocketAddr,
    connections: Vec<Mutex<Option<Connection>>>,
    token: Option<String>,
}

impl Server {
    fn new(address: SocketAddr, token: Option<String>) -> Arc<Self> {
        Arc::new(Self {
            address,
            connections: (0..CALLERS).map(|_| Mutex::new(None)).collect(),
            token,
        })
    }

    async fn connect(&self) -> Result<Connection> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (sender, connection) = handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        Ok(sender)
    }

    /// Sends a request. Returns the response and the time to its last byte.
    async fn timed_post(
        &self,
        caller: usize,
        path: &str,
        body: &Value,
    ) -> Result<(Value, Duration)> {
        let mut request = Request::post(format!("/api/2.0/mlflow/{path}"))
            .header(header::HOST, "localhost")
            .header(header::CONTENT_TYPE, "application/json");
        if let Some(token) = &self.token {
            request = request.header(header::AUTHORIZATION, format!("Bearer {token}"));
        }
        let request = request.body(Full::from(body.to_string()))?;
        let mut slot = self.connections[caller].lock().await;
        // Reconnect if necessary, because MLflow's server closes connections after a few idle seconds.
        let open = slot.take().filter(|sender| !sender.is_closed());
        let sender = slot.insert(match open {
            Some(sender) => sender,
            None => self.connect().await?,
        });
        sender.ready().await?;
        let started = Instant::now();
        let response = sender.send_request(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        let elapsed = started.elapsed();
        ensure!(
            status.is_success(),
            "{path}: {status} {}",
            String::from_utf8_lossy(&body)
        );
        Ok((serde_json::from_slice(&body)?, elapsed))
    }

    async fn post(&self, caller: usize, path: &str, body: &Value) -> Result<Value> {
        Ok(self.timed_post(caller, path, body).await?.0)
    }

    async fn new_experiment(&self, name: &str) -> Result<String> {
        let new = json!({ "name": name });
        let created = self.post(0, "experiments/create", &new).await?;
        let id = created["experiment_id"].as_str();
        Ok(id.context("response has no experiment id")?.to_owned())
    }

    async fn create_run(&self, caller: usize, new: &Value) -> Result<String> {
        let run = self.post(caller, "runs/create", new).await?;
        let id = run["run"]["info"]["run_id"].as_str();
        Ok(id.context("response has no run id")?.to_owned())
    }
}

/// Returns the sorted latencies of `log-batch` requests.
async fn log_batches(server: &Arc<Server>) -> Result<Vec<Duration>> {
    let experiment = server.new_experiment("logged").await?;
    let new = json!({ "experiment_id": experiment, "start_time": 1 });
    let mut runs = Vec::new();
    for caller in 0..CALLERS {
        runs.push(server.create_run(caller, &new).await?);
    }
    let (runs, steps) = (Arc::new(runs), Arc::new(AtomicU64::new(0)));
    let deadline = Instant::now() + MEASURE_DURATION;
    let server = Arc::clone(server);
    let log = move |caller: usize| {
        let (server, runs) = (Arc::clone(&server), Arc::clone(&runs));
        let step = steps.fetch_add(1, Ordering::Relaxed);
        let metric = |metric| {
            let key = format!("m{metric}");
            json!({ "key": key, "value": 0.5, "timestamp": step, "step": step })
        };
        let metrics: Vec<Value> = (0..METRICS).map(metric).collect();
        let batch = json!({ "run_id": runs[caller], "metrics": metrics });
        async move {
            server
                .post(caller, "runs/log-batch", &batch)
                .await
                .map(drop)
        }
    };
    time_calls(CALLERS, move || Instant::now() < deadline, log).await
}

async fn fill(server: &Server, experiment: &str, numbers: Range<u64>) -> Result<()> {
    let callers = (0..CALLERS).map(|caller| {
        let numbers = numbers.clone().skip(caller).step_by(CALLERS);
        async move {
            for run in numbers.map(searched_run) {
                let new = json!({
                    "experiment_id": experiment, "run_name": run["run_name"],
                    "start_time": run["start_time"], "tags": run["tags"],
                });
                let id = server.create_run(caller, &new).await?;
                let batch =
                    json!({ "run_id": id, "metrics": run["metrics"], "params": run["params"] });
                server.post(caller, "runs/log-batch", &batch).await?;
            }
            anyhow::Ok(())
        }
    });
    futures::future::try_join_all(callers).await.map(drop)
}

/// Returns each server's median search latency in milliseconds, and checks that all return the same runs. Requests
/// alternate between the servers, so that background load affects them equally.
async fn search(
    servers: &[(Arc<Server>, String)],
    filter: &str,
    order: &[&str],
) -> Result<Vec<f64>> {
    let mut times = vec![Vec::new(); servers.len()];
    let deadline = Instant::now() + MEASURE_DURATION;
    for round in 0..MAX_ROUNDS {
        if round >= MIN_ROUNDS && Instant::now() > deadline {
            break;
        }
        let mut first = None;
        for ((server, experiment), times) in servers.iter().zip(&mut times) {
            let search = json!({
                "experiment_ids": [experiment], "filter": filter, "order_by": order, "max_results": PAGE_SIZE,
            });
            let (found, elapsed) = server.timed_post(0, "runs/search", &search).await?;
            times.push(elapsed);
            let runs = found["runs"]
                .as_array()
                .context("search returned no runs")?
                .iter();
            let names: Vec<Value> = runs.map(|run| run["info"]["run_name"].clone()).collect();
            ensure!(
                *first.get_or_insert_with(|| names.clone()) == names,
                "the servers returned different runs for {search}"
            );
        }
    }
    times.iter_mut().for_each(|times| times.sort());
    Ok(times
        .iter()
        .map(|times| percentile_ms(times, 0.5))
        .collect())
}

/// An MLflow server process that is stopped on drop.
struct MlflowServer {
    process: Child,
    address: SocketAddr,
    folder: TempDir,
}

impl MlflowServer {
    async fn start() -> Result<Option<Self>> {
        let folder = tempfile::tempdir()?;
        let address = TcpListener::bind("127.0.0.1:0")?.local_addr()?;
        let started = Command::new("mlflow")
            .args(["server", "--host", "127.0.0.1"])
            .args(["--port", &address.port().to_string()])
            .args(["--backend-store-uri", "sqlite:///mlflow.db"])
            .current_dir(folder.path())
            .env("MLFLOW_DISABLE_TELEMETRY", "true")
            // Disable MLflow's background jobs, which would take CPU time from both servers.
            .env("MLFLOW_SERVER_ENABLE_JOB_EXECUTION", "false")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
        let Ok(process) = started else {
            return Ok(None);
        };
        let peer = Self {
            process,
            address,
            folder,
        };
        let deadline = Instant::now() + Duration::from_secs(600);
        while TcpStream::connect(address).await.is_err() {
            ensure!(
                Instant::now() < deadline,
                "timed out waiting for mlflow server"
            );
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Ok(Some(peer))
    }

    /// Inserts runs directly into MLflow's database.
    fn fill(&self, experiment: &str, numbers: Range<u64>) -> Result<()> {
        let runs: Value = numbers.map(searched_run).collect();
        let mut python = Command::new("python3")
            .args(["-c", include_str!("mlflow_api_fill.py")])
            .args(["mlflow.db", experiment])
            .current_dir(self.folder.path())
            .stdin(Stdio::piped())
            .spawn()?;
        let input = python.stdin.as_mut().context("no standard input")?;
        let written = input.write_all(runs.to_string().as_bytes());
        ensure!(python.wait()?.success(), "failed to fill MLflow's database");
        Ok(written?)
    }
}

impl Drop for MlflowServer {
    fn drop(&mut self) {
        // SIGTERM lets the server stop its workers.
        let id = self.process.id().to_string();
        let _ = Command::new("kill").arg(id).status();
        let _ = self.process.wait();
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let platform = Platform::start();
    let http = platform.http();
    let peer = MlflowServer::start().await?;
    let theirs = peer.as_ref().map(|peer| Server::new(peer.address, None));
    // Index 0 is the platform, index 1 is MLflow.
    let mut servers = Vec::new();
    for server in std::iter::once(Server::new(http.address, http.token)).chain(theirs) {
        let experiment = server.new_experiment("searched").await?;
        servers.push((server, experiment));
    }

    let mut filled = 0;
    for runs in three_sizes(RUNS)? {
        let (ours, experiment) = &servers[0];
        fill(ours, experiment, filled..runs).await?;
        if let Some(peer) = &peer {
            peer.fill(&servers[1].1, filled..runs)?;
        }
        filled = runs;
        for (kind, filter, order) in SEARCHES {
            let ms = search(&servers, filter, order).await?;
            let (ours, peer) = (ms[0], ms.get(1));
            print(
                "mlflow_search",
                ours,
                "ms",
                "a tenth of MLflow's server",
                json!({ "kind": kind, "runs": runs, "peer": peer, "ratio": peer.map(|peer| peer / ours) }),
            );
        }
    }

    // Measure throughput last, when all MLflow workers have started.
    let mut batches = Vec::new();
    for (server, _) in &servers {
        batches.push(log_batches(server).await?);
    }
    let per_second = |times: &Vec<Duration>| times.len() as f64 / MEASURE_DURATION.as_secs_f64();
    let (ours, peer) = (per_second(&batches[0]), batches.get(1).map(per_second));
    print(
        "mlflow_api",
        ours,
        "log-batch/s",
        "20 times MLflow's server",
        json!({
            "callers": CALLERS, "metrics": METRICS, "p99_ms": percentile_ms(&batches[0], 0.99),
            "peer": peer, "ratio": peer.map(|peer| ours / peer),
        }),
    );
    Ok(())
}
