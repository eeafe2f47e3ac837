//! A three-coordinator cluster and a TLS client that fails over between the coordinators.

use anyhow::{Context as _, Result};
use bytes::Bytes;
use http::{Request, header};
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use platform_e2e::Cluster;
use platform_proto::http::IDEMPOTENCY_KEY;
use platform_transport::{Connector, SERVER_NAME, anonymous_client_config, connector};
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

const CONNECTIONS: usize = 8;

/// The only part of the submit response that is parsed, to keep client overhead out of the measurement.
#[derive(Deserialize)]
struct SubmitReply {
    run: RunRef,
}

#[derive(Deserialize)]
struct RunRef {
    id: String,
}

type Http = Client<Connector, Full<Bytes>>;

/// A running cluster and a pool of connections to it.
#[derive(Clone)]
pub struct Coordinators {
    cluster: Arc<Mutex<Cluster>>,
    connections: Arc<Vec<Http>>,
    token: Arc<str>,
    body: Bytes,
    writes: Arc<AtomicU64>,
}

impl Coordinators {
    /// Starts the cluster with scheduling disabled on its only node, so that no run starts.
    pub async fn start() -> Result<Self> {
        let cluster = tokio::task::spawn_blocking(|| {
            let mut cluster = Cluster::start(3);
            cluster.join_node("node-1", "8xA100-80G");
            cluster
                .cli(&["nodes", "cordon", "node-1", "--reason", "measuring"])
                .expect(0);
            cluster
        })
        .await?;
        let client: Value =
            serde_json::from_slice(&std::fs::read(cluster.home().join("client.json"))?)?;
        let tls_config = anonymous_client_config(client["authority"].as_str())?;
        let urls = cluster.urls();
        let addresses: Vec<http::Uri> =
            urls.split(',').map(str::parse).collect::<Result<_, _>>()?;
        let leader = cluster.leader() as usize - 1;
        let connections = (0..CONNECTIONS).map(|_| {
            // Try the leader first, like a client that has already discovered it.
            let mut addresses = addresses.clone();
            addresses.rotate_left(leader);
            let any = connector(tls_config.clone()).with_addresses(addresses);
            Client::builder(TokioExecutor::new()).build(any)
        });
        let spec = json!({"name": "bench", "command": ["/bin/true"], "tags": {"team": "bench"}});
        Ok(Self {
            connections: Arc::new(connections.collect()),
            token: client["token"].as_str().context("no token")?.into(),
            body: serde_json::to_vec(&json!({ "spec": spec }))?.into(),
            writes: Arc::default(),
            cluster: Arc::new(Mutex::new(cluster)),
        })
    }

    /// Returns the number of acknowledged submits, each with a unique idempotency key.
    pub fn writes(&self) -> u64 {
        self.writes.load(Ordering::Relaxed)
    }

    pub async fn count_runs(&self) -> Result<u64> {
        let saved = self.with(|cluster| {
            let file = cluster.folder().join("counted");
            let file = file.to_string_lossy();
            cluster
                .cli(&["cluster", "snapshot", "save", &file, "--json"])
                .json()
        });
        saved.await?["runs"]
            .as_u64()
            .context("snapshot output has no run count")
    }

    /// Runs `action` on the cluster in a blocking thread, so that requests continue meanwhile.
    pub async fn with<T: Send + 'static>(
        &self,
        action: impl FnOnce(&mut Cluster) -> T + Send + 'static,
    ) -> Result<T> {
        let cluster = Arc::clone(&self.cluster);
        let task = tokio::task::spawn_blocking(move || {
            action(&mut cluster.lock().unwrap_or_else(PoisonError::into_inner))
        });
        Ok(task.await?)
    }

    /// Submits a run that stays queued, retrying until it is acknowledged. Returns the run id.
    pub async fn submit(&self, client: usize, key: u64) -> Result<String> {
        let key = format!("key-{key}");
        let response = self.post_with_retry(client, "/v1/runs", &key, self.body.clone());
        let response: SubmitReply = serde_json::from_slice(&response.await?)?;
        self.writes.fetch_add(1, Ordering::Relaxed);
        Ok(response.run.id)
    }

    pub async fn cancel(&self, client: usize, run: &str) -> Result<()> {
        let (path, key) = (format!("/v1/runs/{run}/cancel"), format!("cancel-{run}"));
        let body = Bytes::from_static(b"{}");
        self.post_with_retry(client, &path, &key, body)
            .await
            .map(drop)
    }

    async fn post_with_retry(
        &self,
        client: usize,
        path: &str,
        key: &str,
        body: Bytes,
    ) -> Result<Bytes> {
        let http = &self.connections[client % CONNECTIONS];
        loop {
            let request = Request::post(format!("https://{SERVER_NAME}{path}"))
                .header(header::AUTHORIZATION, format!("Bearer {}", self.token))
                .header(header::CONTENT_TYPE, "application/json")
                .header(IDEMPOTENCY_KEY, key)
                .body(Full::new(body.clone()))?;
            if let Ok(response) = http.request(request).await {
                let status = response.status();
                let body = response.into_body().collect().await;
                match body {
                    Ok(body) if status.is_success() => return Ok(body.to_bytes()),
                    body => anyhow::ensure!(
                        status.is_success() || status.is_server_error(),
                        "{status}: {:?}",
                        body.map(|body| body.to_bytes())
                    ),
                }
            }
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
}
