//! Test harness: a coordinator without agents, API callers and fixture resources.

use axum::http::{Request, header};
use bytes::Bytes;
use coordinator::{Coordinator, CoordinatorConfig, DEFAULT_LEASE};
use coordinator_api::tracking::blobs::address;
use coordinator_core::commands::{self, Command};
use coordinator_services::credentials::run_tokens::RunTokens;
use coordinator_tracking::Database;
use http_body_util::{BodyExt as _, Full};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use platform_spec::{Epoch, Role, RunId};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

/// Marker included in all data that only the tenant nlp may read.
pub const PRIVATE: &str = "classified";
/// The value of an environment variable, which viewers may not read.
pub const ENV_VALUE: &str = "for-members";

pub struct Caller {
    pub name: &'static str,
    pub tenant: &'static str,
    pub role: Role,
    pub secret: String,
}

pub struct Platform {
    pub coordinator: Coordinator,
    pub client: Client<HttpConnector, Full<Bytes>>,
    pub folder: TempDir,
    shutdown: CancellationToken,
}

impl Platform {
    pub async fn start() -> Self {
        let platform = Self::start_in(tempfile::tempdir().unwrap(), None).await;
        let node = json!({
            "name": "node-1", "pool": "default", "boot_id": "1", "devices": [], "cpu_milli": 64_000,
            "memory_mib": 512 * 1024, "runtimes": ["process"], "agent_version": "0.1.0",
        });
        let joined = Command::RegisterNode(commands::RegisterNode {
            description: serde_json::from_value(node).unwrap(),
        });
        let joined = platform
            .coordinator
            .driver()
            .propose("agent:node-1", None, joined);
        joined.await.unwrap();
        platform
    }

    /// Restarts the coordinator on the same data folder.
    pub async fn restarted(self) -> Self {
        Self::start_in(self.stop().await, None).await
    }

    pub async fn stop(self) -> TempDir {
        self.shutdown.cancel();
        self.coordinator.wait().await.unwrap();
        self.folder
    }

    pub async fn start_in(folder: TempDir, database: Option<Database>) -> Self {
        let config = CoordinatorConfig {
            files: coordinator::FilesConfig::default(),
            data_folder: folder.path().join("coordinator"),
            database,
            listen: "127.0.0.1:0".parse().unwrap(),
            certificate: None,
            lease: DEFAULT_LEASE,
            local_user: "root".to_owned(),
            metrics: None,
        };
        let shutdown = CancellationToken::new();
        let coordinator = coordinator::start(config, shutdown.clone()).await;
        Self {
            coordinator: coordinator.unwrap(),
            shutdown,
            client: Client::builder(TokioExecutor::new()).build_http(),
            folder,
        }
    }

    /// Returns the status and body. For a streaming response, returns only the first frame.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        secret: &str,
        body: Vec<u8>,
    ) -> (u16, String) {
        let request = Request::builder()
            .method(method)
            .uri(format!("http://{}{path}", self.coordinator.address))
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::AUTHORIZATION, format!("Bearer {secret}"));
        let request = request.body(Full::from(body)).unwrap();
        let response = self.client.request(request).await.unwrap();
        let status = response.status().as_u16();
        let mut body = response.into_body();
        let mut read = Vec::new();
        if path.ends_with("/logs") && status == 200 {
            // Return without reading the body, which would block because no agent is running.
            return (status, String::new());
        }
        while let Some(Ok(frame)) = body.frame().await {
            read.extend(frame.into_data().unwrap_or_default());
            if path.ends_with("/watch") {
                break;
            }
        }
        (status, String::from_utf8_lossy(&read).into_owned())
    }

    pub async fn json(&self, method: &str, path: &str, secret: &str, body: &Value) -> Value {
        let bytes = serde_json::to_vec(body).unwrap();
        let (status, text) = self.send(method, path, secret, bytes).await;
        assert_eq!(status, 200, "{method} {path}: {text}");
        serde_json::from_str(&text).unwrap()
    }

    pub async fn caller(
        &self,
        name: &'static str,
        user: &str,
        tenant: &'static str,
        role: Role,
    ) -> Caller {
        let admin = self.coordinator.admin_token.clone().unwrap();
        let token = json!({"user": user, "tenant": tenant, "role": role.as_str()});
        let created = self.json("POST", "/v1/tokens", &admin, &token).await;
        Caller {
            name,
            tenant,
            role,
            secret: created["secret"].as_str().unwrap().to_owned(),
        }
    }

    /// Creates the tenants nlp and vision, and returns the member of nlp who owns the fixtures.
    pub async fn owner_in_nlp(&self) -> Caller {
        let admin = self.coordinator.admin_token.clone().unwrap();
        for tenant in ["nlp", "vision"] {
            let tenant = json!({"name": tenant});
            self.json("POST", "/v1/tenants", &admin, &tenant).await;
        }
        self.caller("owner", "ada", "nlp", Role::Member).await
    }

    /// Submits a run and waits until it is placed. Returns its id and epoch.
    pub async fn place(&self, caller: &Caller) -> (RunId, Epoch) {
        let spec = json!({"name": "x", "command": ["true"], "tags": {"team": "a"}});
        let request = json!({"spec": spec});
        let submitted = self.json("POST", "/v1/runs", &caller.secret, &request);
        let run = submitted.await["run"]["id"].as_str().unwrap().parse();
        let run = run.unwrap();
        let driver = self.coordinator.driver();
        let mut applied = driver.watch();
        loop {
            if let Some((_, epoch)) = driver.read(|state| state.current_epoch(run)) {
                return (run, epoch);
            }
            applied.changed().await.unwrap();
        }
    }

    pub fn run_token(&self, run: RunId, epoch: Epoch) -> String {
        let folder = self.folder.path().join("coordinator");
        let material =
            coordinator_services::credentials::encryption::key_material(None, &folder).unwrap();
        RunTokens::new(&material).token(run.0, epoch.0)
    }

    /// Registers the data set that [`Self::create_resources`] names. Separate, because it keeps the fixtures' file stored.
    pub async fn register_data_set(&self, owner: &Caller) {
        let path = format!("/v1/tenants/nlp/data/{PRIVATE}");
        self.json(
            "POST",
            &path,
            &owner.secret,
            &json!({"source": "model:churn"}),
        )
        .await;
    }

    /// Creates a resource for every API path parameter. `owner` creates those that the member role may create.
    pub async fn create_resources(&self, owner: &Caller) -> BTreeMap<&'static str, String> {
        let admin = self.coordinator.admin_token.clone().unwrap();
        let secret = &owner.secret;
        let sha256 = address(PRIVATE.as_bytes());
        let path = format!("/v1/blobs/{sha256}");
        let stored = self.send("PUT", &path, secret, PRIVATE.into()).await;
        assert_eq!(stored.0, 201, "{stored:?}");
        let spec = json!({
            "name": PRIVATE, "command": ["cat", PRIVATE], "environment": {"KEY": ENV_VALUE}, "tags": {"team": PRIVATE},
            "launch": {"pipeline": PRIVATE},
        });
        let triggers = json!({"after_pipeline": "other", "time_zone": "UTC", "most_failures": 3});
        let schedule = json!({"spec": spec, "triggers": triggers});
        self.json(
            "PUT",
            &format!("/v1/schedules/{PRIVATE}"),
            secret,
            &schedule,
        )
        .await;
        let run = json!({"spec": spec});
        let run = self.json("POST", "/v1/runs", secret, &run).await["run"]["id"].clone();
        let array = json!({"spec": spec, "array": "0-1"});
        let array = self.json("POST", "/v1/runs", secret, &array).await["array"]["id"].clone();
        let run = run.as_str().unwrap().to_owned();
        let local_run = format!("local-{}", "0".repeat(26));
        let file = json!({"path": PRIVATE, "sha256": sha256, "size_bytes": PRIVATE.len()});
        for (tracked, model) in [(&run, "churn"), (&local_run, "fraud")] {
            let mut artifact = file.clone();
            artifact["s"] = json!(2);
            artifact["k"] = json!("artifact");
            let lines = [
                json!({"s": 1, "k": "open", "name": PRIVATE, "tags": {"note": PRIVATE}, "parent": null,
                       "started_us": 1, "context": {}}),
                artifact,
                json!({"s": 3, "k": "points", "keys": ["loss"], "points": [[0, 1, 1, 0.5]]}),
                json!({"s": 4, "k": "model", "name": model, "framework": "sklearn",
                       "manifest": {"example": PRIVATE}, "files": [file]}),
            ];
            let lines: String = lines.iter().map(|line| format!("{line}\n")).collect();
            let path = format!("/v1/tracking/{tracked}/journal?writer=w-0000000000000001");
            let (status, text) = self.send("POST", &path, secret, lines.into()).await;
            assert!(status == 200 && !text.contains("error"), "{status} {text}");
        }
        let request = json!({"model": "churn", "tags": {"team": PRIVATE}});
        self.json("POST", "/v1/deployments", secret, &request).await;
        let budget = json!({
            "tenant": "nlp", "amount_micro": 1, "period": "month", "warn_at_percent": 80, "stop": false,
        });
        let path = format!("/v1/budgets/{PRIVATE}");
        self.json("PUT", &path, &admin, &budget).await;
        let reason = json!({"reason": format!("a {PRIVATE} simulator writes there")});
        let path = "/v1/tenants/nlp/exceptions/writable-root";
        self.json("PUT", path, &admin, &reason).await;
        let question = json!({"question": PRIVATE});
        self.json("POST", "/v1/help", secret, &question).await;
        let spare = json!({"user": "ada", "tenant": "nlp", "role": "viewer"});
        let spare = self.json("POST", "/v1/tokens", secret, &spare).await;
        BTreeMap::from([
            ("run", run),
            ("array", array.as_str().unwrap().to_owned()),
            ("outside", local_run),
            ("sha256", sha256),
            ("token", spare["token"]["id"].as_str().unwrap().to_owned()),
            ("tenant", "nlp".to_owned()),
            ("secret", PRIVATE.to_uppercase()),
            ("exception", "writable-root".to_owned()),
            ("data", PRIVATE.to_owned()),
            ("budget", PRIVATE.to_owned()),
            ("schedule", PRIVATE.to_owned()),
            ("action", "pause".to_owned()),
            ("request", "1".to_owned()),
            ("event", "1".to_owned()),
            ("user", "ada".to_owned()),
            ("channel", "chat".to_owned()),
            ("pool", "default".to_owned()),
            ("view", "0".to_owned()),
            ("reservation", "bios".to_owned()),
            ("volume", PRIVATE.to_owned()),
            ("workspace", "default".to_owned()),
            ("job", "job-1".to_owned()),
            ("note", "1".to_owned()),
            ("engineer", "eng-01".to_owned()),
            ("name", "churn".to_owned()),
            ("workspace", "churn".to_owned()),
            ("model", "churn".to_owned()),
            ("version", "1".to_owned()),
            ("decision", "1".to_owned()),
            ("node", "node-1".to_owned()),
            ("id", "9".to_owned()),
            ("replica", "run-9-1-0".to_owned()),
        ])
    }
}
