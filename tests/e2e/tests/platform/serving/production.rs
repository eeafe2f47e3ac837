//! A production service returns to its replica count after each kind of fault, while its team's quota is full.

use super::gateways::Gateways;
use platform_e2e::{Cluster, HttpClient, Postgres, eventually};
use serde_json::Value;
use std::fs;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::Duration;
use tempfile::TempDir;

const CLIENTS: usize = 2;
const REQUEST_INTERVAL: Duration = Duration::from_millis(5);

/// A cluster that serves `faulty_app.py` as `shop`.
struct Shop {
    cluster: Cluster,
    gateway: HttpClient,
    /// A volume whose files control the replicas.
    signals: TempDir,
}

impl Shop {
    fn new(mut cluster: Cluster, nodes: &[&str]) -> Self {
        for node in nodes {
            cluster.join_node(node, "2xA100-80G");
        }
        fs::write(
            cluster.work_folder().join("app.py"),
            include_str!("faulty_app.py"),
        )
        .unwrap();
        let gateway = HttpClient {
            address: Gateways::start(&cluster).addresses[0],
            token: Some(cluster.token().to_owned()),
        };

        let shop = Self {
            cluster,
            gateway,
            signals: tempfile::tempdir().unwrap(),
        };
        shop.cli(&format!(
            "volumes set signals --path {} --write default",
            shop.signals.path().display()
        ));
        shop
    }

    #[track_caller]
    fn cli(&self, line: &str) -> String {
        let words: Vec<&str> = line.split_whitespace().collect();
        self.cluster.cli(&words).expect(0).to_owned()
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.cli(&format!("{line} --json"))).unwrap()
    }

    /// With its long request timeout, a replica is replaced in time only if its agent reports that it is not busy.
    fn deploy(&self, word: &str) {
        self.cli(&format!(
            "deploy shop --gpus 1 --cpus 0.1 --memory 128M --tag team=web --volume signals --health /health \
             --unhealthy-timeout 2s --timeout 1h -- python app.py {word}"
        ));
        eventually("the gateway routes to the new version", || {
            post(&self.gateway, "")
                .ok()
                .filter(|text| text.starts_with(word))
        });
    }

    /// Sends a fault to one replica, and returns that replica's run.
    fn inject(&self, fault: &str) -> String {
        let response = post(&self.gateway, fault).unwrap();
        response.split_once(' ').unwrap().1.to_owned()
    }

    fn wait_for_health(&self, health: &str) -> Value {
        eventually(&format!("the deployment is {health}"), || {
            Some(self.json("deployments show shop")).filter(|shown| shown["health"] == health)
        })
    }

    /// Waits until the newest release has just its two replicas, both ready and accepted. Returns their runs.
    #[track_caller]
    fn wait_for_replicas(&self, accept: impl Fn(&String) -> bool) -> Vec<String> {
        eventually("the release has its replicas", || {
            let shown = self.json("deployments show shop");
            let release = &shown["releases"][0];
            let runs: Vec<String> = serde_json::from_value(release["runs"].clone()).ok()?;
            let is_complete =
                shown["health"] == "healthy" && release["ready"] == 2 && runs.len() == 2;
            (is_complete && runs.iter().all(&accept)).then_some(runs)
        })
    }

    fn node_of(&self, run: &str) -> Option<String> {
        let shown = self.json(&format!("runs show {run}"));
        let attempts = shown.get("run").unwrap_or(&shown)["attempts"].as_array()?;
        attempts.last()?["members"][0]["node"]
            .as_str()
            .map(str::to_owned)
    }

    /// Waits until the sweep has the two GPUs that the replicas leave.
    fn wait_for_full_quota(&self) {
        eventually("the quota is full", || {
            let quotas = self.json("quotas show default");
            (quotas["quotas"][0]["used_milli"] == 4000).then_some(())
        });
    }
}

fn post(gateway: &HttpClient, path: &str) -> Result<String, String> {
    match gateway.send("POST", &format!("/shop/{path}"), None, b"") {
        Ok(response) if response.status == 200 => Ok(response.text()),
        Ok(response) => Err(format!("{} {}", response.status, response.text())),
        Err(error) => Err(error.to_string()),
    }
}

/// The results of clients that each send one request at a time, until this is dropped.
struct Traffic([Receiver<Result<String, String>>; CLIENTS]);

impl Traffic {
    fn start(gateway: &HttpClient) -> Self {
        Self(std::array::from_fn(|_| {
            let (sender, results) = mpsc::channel();
            let gateway = gateway.with_token(gateway.token.as_deref());
            thread::spawn(move || {
                while sender.send(post(&gateway, "")).is_ok() {
                    thread::sleep(REQUEST_INTERVAL);
                }
            });
            results
        }))
    }

    /// Checks the requests since the last call, and some more. A client may lose one to each failed replica.
    #[track_caller]
    fn check(&self, phase: &str, failed_replicas: usize) {
        for client in &self.0 {
            let results = client.try_iter().chain(client.iter().take(20));
            let (served, failed): (Vec<_>, Vec<_>) = results.partition(Result::is_ok);
            println!("{phase}: {} served, failed: {failed:?}", served.len());

            assert!(failed.len() <= failed_replicas, "{phase}: {failed:?}");
            for error in failed.into_iter().filter_map(Result::err) {
                assert!(error.starts_with("502"), "{phase}: {error}");
            }
        }
    }
}

fn crash(shop: &Shop) {
    let crashed = shop.inject("crash");
    shop.wait_for_replicas(|run| *run != crashed);
}

fn hang(shop: &Shop) {
    // The replacement waits, so that the outage lasts until it has been seen.
    let hold = shop.signals.path().join("hold");
    fs::write(&hold, "").unwrap();
    let hung = shop.inject("hang");

    let shown = shop.wait_for_health("degraded");
    assert!(shown["health_cause"].is_string(), "{shown:#}");
    let has_alert = || shop.cluster.cli(&["alerts"]).stdout.contains("degraded");
    eventually("an alert shows the outage", || has_alert().then_some(()));

    fs::remove_file(hold).unwrap();
    shop.wait_for_replicas(|run| *run != hung);
    assert!(!has_alert());
    let shown = shop.json(&format!("runs show {hung}")).to_string();
    assert!(shown.contains("GET /health"), "{shown}");
}

fn drain(shop: &Shop) {
    let node = shop.node_of(&shop.wait_for_replicas(|_| true)[0]).unwrap();
    shop.cli(&format!("nodes drain {node} --reason maintenance --yes"));
    shop.wait_for_replicas(|run| shop.node_of(run).is_some_and(|other| other != node));
    shop.cli(&format!("nodes uncordon {node}"));
}

fn crash_with_spent_budget(shop: &Shop) {
    shop.cli("budgets set month --tenant default --amount 0.000001 --stop");
    eventually("the budget is spent", || {
        (shop.json("budgets show month")["state"] == "stopped").then_some(())
    });
    crash(shop);
    shop.cli("budgets set month --amount 5000");
}

fn fail_over(shop: &mut Shop) {
    // The new leader has to finish this replacement. The broken replica still serves, so no request may fail.
    let leader = shop.cluster.leader();
    let broken = shop.inject("break");
    shop.cluster.kill(leader);
    eventually("a new leader is elected", || {
        (shop.cluster.leader() != leader).then_some(())
    });
    shop.wait_for_replicas(|run| *run != broken);
}

fn restart(shop: &Shop) {
    let before = shop.wait_for_replicas(|_| true);
    shop.cli("deployments restart shop");
    shop.wait_for_replicas(|run| !before.contains(run));
}

#[test]
fn only_requests_on_a_failed_replica_fail_at_full_quota() {
    let Some(server) = Postgres::start() else {
        return;
    };
    let cluster = Cluster::start_on(3, Some(server.database()));
    let mut shop = Shop::new(cluster, &["node-1", "node-2"]);
    shop.cli("policy set --min-runtime 1s");
    shop.cli("quotas set default --gpus 4");
    shop.deploy("one");
    shop.cli("run -d --gpus 1 --cpus 0.1 --memory 128M --tag team=web --array 0-11 -- sleep 3600");

    let traffic = Traffic::start(&shop.gateway);
    let mut phase = |name: &str, failed_replicas, act: fn(&mut Shop)| {
        shop.wait_for_full_quota();
        act(&mut shop);
        traffic.check(name, failed_replicas);
    };
    phase("crash", 1, |shop| crash(shop));
    phase("hang", 1, |shop| hang(shop));
    phase("drain", 0, |shop| drain(shop));
    phase("spent budget", 1, |shop| crash_with_spent_budget(shop));
    phase("failover", 0, fail_over);
    phase("rollout", 0, |shop| shop.deploy("two"));
    phase("restart", 0, |shop| restart(shop));
}

#[test]
fn busy_replica_outlives_one_that_breaks_later() {
    let shop = Shop::new(Cluster::start(1), &["node-1"]);
    shop.deploy("one");

    let gateway = shop.gateway.with_token(Some(shop.cluster.token()));
    let long_request = thread::spawn(move || post(&gateway, "busy"));
    shop.wait_for_health("degraded");

    let broken = shop.inject("break");
    eventually("the broken replica is replaced", || {
        let shown = shop.json("deployments show shop");
        let runs = shown["releases"][0]["runs"].as_array()?;
        runs.iter().all(|run| *run != *broken).then_some(())
    });

    fs::write(shop.signals.path().join("finish"), "").unwrap();
    let response = long_request.join().unwrap().unwrap();
    let runs = shop.wait_for_replicas(|_| true);
    assert!(
        runs.iter().any(|run| response.ends_with(run)),
        "{response}: {runs:?}"
    );
}
