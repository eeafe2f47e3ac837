//! The shipped alert rules and dashboard, and a real Prometheus that scrapes a cluster as docs/monitoring.md describes.

use crate::serving::deployments::{ROWS, script};
use platform_e2e::ports::free_address;
use platform_e2e::preconditions::has_program;
use platform_e2e::{Cluster, HttpClient, Minio, Postgres, eventually, finish, skip};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const RULES: &str = "deploy/prometheus/alerts.yml";
const RULE_TESTS: &str = "deploy/prometheus/alerts.test.yml";
const DASHBOARD: &str = "deploy/grafana/cluster.json";
const MANUAL: &str = "docs/monitoring.md";

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}

#[test]
fn every_alert_passes_its_test_and_has_a_runbook_entry() {
    if !has_program("promtool") {
        return skip("promtool is not installed");
    }
    finish(
        Command::new("promtool")
            .args(["test", "rules"])
            .arg(path(RULE_TESTS)),
    )
    .expect(0);
    let names = |file: &str, prefix: &str| -> BTreeSet<String> {
        let name = |line: &str| Some(line.trim().strip_prefix(prefix)?.to_owned());
        read(file).lines().filter_map(name).collect()
    };
    let alerts = names(RULES, "- alert: ");
    assert!(alerts.contains("PlatformNoLeader"), "{alerts:?}");
    assert_eq!(alerts, names(RULE_TESTS, "- alertname: "));
    assert_eq!(alerts, names(MANUAL, "### "));
}

/// A process that ends with the test.
struct Process(Child);

impl Process {
    fn start(command: &mut Command) -> Self {
        Self(
            command
                .stdout(Stdio::null())
                .stderr(Stdio::inherit())
                .spawn()
                .unwrap(),
        )
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

struct Prometheus {
    http: HttpClient,
    _process: Process,
}

impl Prometheus {
    /// Starts Prometheus with the manual's configuration and this cluster's addresses.
    fn start(cluster: &Cluster, agent: SocketAddr, gateway: SocketAddr) -> Self {
        let folder = cluster.folder();
        fs::write(folder.join("coordinator.token"), token(cluster, "viewer")).unwrap();
        fs::copy(
            cluster.data(1).join("member/authority.pem"),
            folder.join("authority.pem"),
        )
        .unwrap();
        fs::copy(path(RULES), folder.join("alerts.yml")).unwrap();
        let manual = read(MANUAL);
        let config = manual
            .split("```")
            .find_map(|block| block.strip_prefix("yaml"));
        let coordinator = |id| cluster.url(id).replace("https://", "");
        let config = config
            .unwrap()
            .replace("15s", "2s\n  evaluation_interval: 1s")
            .replace("one.example:7477", &coordinator(1))
            .replace("two.example:7477", &coordinator(2))
            .replace("three.example:7477", &coordinator(3))
            .replace("node-7.example:9400", &agent.to_string())
            .replace("models.example:9401", &gateway.to_string())
            // This gateway has no certificate.
            .replace("gateway\n    scheme: https", "gateway");
        assert!(!config.contains(".example"), "{config}");
        fs::write(folder.join("prometheus.yml"), config).unwrap();
        let address = free_address();
        let mut command = Command::new("prometheus");
        command.args(["--log.level=error", "--storage.tsdb.path=tsdb"]);
        command.arg(format!("--web.listen-address={address}"));
        Self {
            http: HttpClient {
                address,
                token: None,
            },
            _process: Process::start(command.current_dir(folder)),
        }
    }

    /// Returns the number of series in the result, or `None` while Prometheus starts.
    fn count(&self, query: &str) -> Option<usize> {
        let encoded: Vec<_> = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let path = format!("/api/v1/query?query={}", encoded.concat());
        let response = self.http.send("GET", &path, None, b"").ok();
        let body = response
            .filter(|response| response.status != 503)?
            .expect_ok();
        body["data"]["result"].as_array().map(Vec::len)
    }

    fn wait_for(&self, query: &str) {
        eventually(query, || self.count(query).filter(|count| *count > 0));
    }
}

fn token(cluster: &Cluster, role: &str) -> String {
    let created = cluster.cli(&[
        "tokens", "create", "--user", role, "--role", role, "--quiet",
    ]);
    created.expect(0).trim().to_owned()
}

/// Serves a model, occupies both GPUs, and queues a run.
fn use_cluster(cluster: &Cluster, gateway: SocketAddr) {
    let folder = cluster.folder().join("flowers");
    fs::create_dir(&folder).unwrap();
    fs::write(folder.join("train.py"), script("0.97", 0)).unwrap();
    let cli = |line: &str| {
        let words: Vec<&str> = line.split(' ').collect();
        finish(cluster.administrator().command(&words).current_dir(&folder))
    };
    cli("run --tag team=nlp train.py").expect(0);
    eventually("the model is registered", || {
        (cli("models show flowers").code == 0).then_some(())
    });
    cli("deploy flowers --production").expect(0);
    let http = HttpClient {
        address: gateway,
        token: Some(cluster.token().to_owned()),
    };
    for (path, status) in [("/flowers/v1", 200), ("/unknown", 404)] {
        eventually(path, || {
            (http.send("POST", path, None, ROWS).ok()?.status == status).then_some(())
        });
    }
    for _ in 0..2 {
        cli("run --detach --gpus 2 --tag team=nlp -- sleep 600").expect(0);
    }
}

fn assert_metrics_of_pool_without_provisioner(cluster: &Cluster, prometheus: &Prometheus) {
    for line in [
        "pools create hosted --on scripts --shape 2xA100-80G --max-nodes 4",
        "run --detach --pool hosted --gpus 1 --tag team=nlp -- true",
    ] {
        let mut command = cluster
            .administrator()
            .command(&Vec::from_iter(line.split(' ')));
        finish(command.current_dir(cluster.folder().join("flowers"))).expect(0);
    }
    for query in [
        "coordinator_provisioned_jobs{pool='hosted', state='pending'} == 1",
        "coordinator_queue_length{pool='hosted'} == 1",
        "max(coordinator_nodes) == 1",
        "ALERTS{alertname='PlatformProvisionerDown', pool='hosted'}",
    ] {
        prometheus.wait_for(query);
    }
    let capacity = "{__name__=~'.*(node|gpus).*', pool='hosted'}";
    assert_eq!(prometheus.count(capacity), Some(0));
}

fn assert_all_named_metrics_exist(prometheus: &Prometheus) {
    let text = [RULES, DASHBOARD, MANUAL].map(read).concat();
    let words: BTreeSet<&str> = text
        .split(|letter: char| !letter.is_alphanumeric() && letter != '_')
        .collect();
    for word in words {
        if matches!(
            word.split_once('_'),
            Some(("coordinator" | "gateway" | "agent" | "platform", _))
        ) {
            prometheus.wait_for(&format!("{word} or {word}_bucket"));
        }
    }
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).unwrap();
    for panel in dashboard["panels"].as_array().unwrap() {
        for target in panel["targets"].as_array().unwrap() {
            let query = target["expr"].as_str().unwrap();
            // This cluster has no server errors to show.
            prometheus.wait_for(
                &query
                    .replace("$__rate_interval", "5m")
                    .replace("5..", "2.."),
            );
        }
    }
}

#[test]
fn prometheus_gets_every_metric_and_sees_outages() {
    if !has_program("prometheus") {
        return skip("Prometheus is not installed");
    }
    let (Some(minio), Some(postgres)) = (Minio::start(), Postgres::start()) else {
        return;
    };
    let mut cluster = Cluster::start_on(1, Some(postgres.database()));
    cluster.set_environment(minio.variables());
    cluster.kill(1);
    cluster.restart(1);
    cluster.leader();
    cluster.join();
    cluster.join();
    cluster
        .cli(&["storage", "migrate", "--files", &minio.url()])
        .expect(0);

    let token_file = cluster.folder().join("metrics.token");
    fs::write(&token_file, "0123456789abcdef\n").unwrap();
    let token_flag = format!("--metrics-token-file={}", token_file.display());
    let (agent, gateway, models) = (free_address(), free_address(), free_address());
    let readings = cluster.folder().join("readings.json");
    fs::write(
        &readings,
        r#"{"0": {"used_percent": 100}, "1": {"used_percent": 50}}"#,
    )
    .unwrap();
    let readings_flag = format!("--simulated-readings={}", readings.display());
    cluster.join_node_with_flags(
        "node-7",
        "2xT4",
        &[&format!("--metrics={agent}"), &token_flag, &readings_flag],
    );
    let mut command = cluster.administrator().command(&["gateway", &token_flag]);
    command.args([format!("--metrics={gateway}"), format!("--listen={models}")]);
    command.env("PLATFORM_TOKEN", token(&cluster, "gateway"));
    let _gateway = Process::start(command.env("PLATFORM_URL", cluster.urls()));
    let prometheus = Prometheus::start(&cluster, agent, gateway);
    use_cluster(&cluster, models);

    for query in [
        "sum(up) == 5",
        "sum(coordinator_is_leader) == 1",
        "sum(coordinator_member_up) == 3",
        "sum(coordinator_database_up) == 3",
        "sum(coordinator_queue_length) == 1",
        "sum(coordinator_tenant_gpus_allocated{tenant='default'}) == 2",
        "coordinator_request_duration_seconds_count{method='POST', route='/v1/runs'}",
        "count(platform_certificate_expiry_timestamp_seconds - time() > 80000 < 86401) == 5",
        "sum(coordinator_tenant_gpus_busy) == 1.5",
        "gateway_coordinator_up == 1",
        "count(coordinator_production_replicas_ready{model='flowers'} > 0) == 1",
    ] {
        prometheus.wait_for(query);
    }
    assert_metrics_of_pool_without_provisioner(&cluster, &prometheus);
    assert_all_named_metrics_exist(&prometheus);
    assert_eq!(prometheus.count("{route=~'.*(run-1|flowers).*'}"), Some(0));

    postgres.stop();
    prometheus.wait_for("count(coordinator_database_up == 0) == 3");
    postgres.resume();
    prometheus.wait_for("sum(coordinator_database_up) == 3");

    let leader = cluster.leader();
    for follower in (1..=3).filter(|id| *id != leader) {
        cluster.kill(follower);
    }
    prometheus.wait_for("coordinator_has_leader == 0 unless on () coordinator_member_up unless on () coordinator_gpus");
    prometheus.wait_for("ALERTS{alertname='PlatformNoLeader'}");
    prometheus.wait_for("sum(up) == 3");
}
