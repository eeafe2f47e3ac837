//! Kills and restarts a standalone coordinator and agent while runs are active.

use platform_e2e::{HttpClient, Options, Platform, Postgres, eventually};
use serde_json::{Value, json};
use std::fs::File;
use std::process::{Child, Command, Stdio};

/// Separate coordinator and agent processes that share a home folder.
struct ProcessPair {
    home: Platform,
    /// PostgreSQL URL, or `None` for SQLite.
    database: Option<String>,
    coordinator: Option<Child>,
    agent: Option<Child>,
    url: Option<String>,
}

fn spawn(home: &Platform, command: &mut Command) -> Child {
    let log = File::options()
        .create(true)
        .append(true)
        .open(home.folder().join("up.log"))
        .unwrap();
    command
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap()
}

impl ProcessPair {
    fn start() -> ProcessPair {
        Self::start_on(None)
    }

    fn start_on(database: Option<String>) -> ProcessPair {
        let mut pair = ProcessPair {
            home: Platform::prepare(Options::default()),
            database,
            coordinator: None,
            agent: None,
            url: None,
        };
        pair.start_coordinator();
        pair.start_agent();
        pair
    }

    fn start_coordinator(&mut self) {
        let listen = self
            .url
            .as_deref()
            .map_or("127.0.0.1:0", |url| url.trim_start_matches("http://"));
        let mut command = self.home.command(&["coordinator", "--listen", listen]);
        command.envs(self.database.iter().map(|url| ("PLATFORM_DATABASE", url)));
        self.coordinator = Some(spawn(&self.home, &mut command));
        eventually("the coordinator responds", || {
            self.home.load_client_config()?;
            self.http()
                .send("GET", "/v1/whoami", None, b"")
                .ok()
                .filter(|reply| reply.status == 200)
        });
        self.url = Some(self.home.url());
    }

    fn start_agent(&mut self) {
        let token = self.agent_token();
        let url = self.url.clone().unwrap();
        let mut command =
            self.home
                .command(&["agent", "--node", "node-7", "--devices", "2xA100-80G"]);
        command
            .env("PLATFORM_URL", url)
            .env("PLATFORM_TOKEN", token);
        self.agent = Some(spawn(&self.home, &mut command));
        self.wait_until_connected();
    }

    fn agent_token(&self) -> String {
        let created = self
            .home
            .cli(&[
                "tokens", "create", "--user", "node-7", "--role", "agent", "--json",
            ])
            .json();
        created["secret"].as_str().unwrap().to_owned()
    }

    fn wait_until_connected(&self) {
        eventually("the agent is connected", || {
            let nodes = self.http().send("GET", "/v1/nodes", None, b"").ok()?.json();
            let node = nodes["nodes"]
                .as_array()?
                .iter()
                .find(|node| node["name"] == "node-7")?
                .clone();
            (node["heard_ago_ms"].as_u64()? < 2_000).then_some(())
        });
    }

    fn http(&self) -> HttpClient {
        self.home.http()
    }

    fn submit_waiting(&self, key: &str, exit_code: u8) -> (String, std::path::PathBuf) {
        let go = self.home.folder().join(format!("go-{key}"));
        let script = format!(
            "echo begun; while [ ! -e {} ]; do sleep 0.05; done; exit {exit_code}",
            go.display()
        );
        let spec: Value =
            json!({"name": key, "command": ["sh", "-c", script], "tags": {"team": "nlp"}});
        let id = self.home.submit(key, &spec);
        self.home.wait_for(&id, &["running"]);
        (id, go)
    }
}

fn kill(child: &mut Option<Child>) {
    if let Some(mut child) = child.take() {
        let _ = child.kill();
        let _ = child.wait();
    }
}

impl Drop for ProcessPair {
    fn drop(&mut self) {
        kill(&mut self.agent);
        kill(&mut self.coordinator);
    }
}

#[test]
fn run_continues_across_agent_restart_and_reports_its_exit_code() {
    let mut pair = ProcessPair::start();
    let (id, go) = pair.submit_waiting("a", 11);
    kill(&mut pair.agent);
    pair.start_agent();
    assert_eq!(pair.home.run(&id)["state"], "running");
    std::fs::write(go, "").unwrap();
    let ended = pair.home.wait_for_end(&id);
    assert_eq!(ended["exit_code"].as_i64(), Some(11), "{ended:#}");
    assert_eq!(ended["attempts"].as_array().unwrap().len(), 1);
    assert_eq!(ended["attempts"][0]["members"][0]["node"], "node-7");
}

#[test]
fn restarted_coordinator_receives_run_exit_codes() {
    let mut pair = ProcessPair::start();
    let (first, go_first) = pair.submit_waiting("a", 12);
    let (second, go_second) = pair.submit_waiting("b", 13);
    kill(&mut pair.coordinator);
    // One run ends while the coordinator is down, the other after it has restarted.
    std::fs::write(go_first, "").unwrap();
    pair.start_coordinator();
    pair.wait_until_connected();
    let ended = pair.home.wait_for_end(&first);
    assert_eq!(ended["exit_code"].as_i64(), Some(12), "{ended:#}");
    assert_eq!(pair.home.run(&second)["state"], "running");
    std::fs::write(go_second, "").unwrap();
    let ended = pair.home.wait_for_end(&second);
    assert_eq!(ended["exit_code"].as_i64(), Some(13), "{ended:#}");
    for id in [&first, &second] {
        assert_eq!(pair.home.run(id)["attempts"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn node_can_be_cordoned_drained_and_uncordoned() {
    let pair = ProcessPair::start();
    let (id, _go) = pair.submit_waiting("a", 0);
    let cli = |arguments: &[&str]| pair.home.cli(arguments);
    cli(&["nodes", "cordon", "node-7", "--reason", "a look"]).expect(0);
    let queued = pair.home.submit(
        "b",
        &json!({"name": "b", "command": ["true"], "tags": {"team": "nlp"}}),
    );
    let explained = cli(&["runs", "explain", &queued, "--json"]).json();
    assert_eq!(explained["tier"], "waiting-for-capacity", "{explained:#}");
    assert_eq!(
        pair.home.run(&id)["state"],
        "running",
        "cordoning should not stop active runs"
    );
    let dry = cli(&["nodes", "drain", "node-7", "--dry-run", "--json"]).json();
    assert_eq!(dry["affected_runs"], json!([id]));
    assert_eq!(pair.home.run(&id)["state"], "running");
    cli(&["nodes", "drain", "node-7", "--deadline", "1s", "--yes"]).expect(0);
    // The run is evicted and requeued.
    eventually("the drained node is empty", || {
        let node = pair.http().get("/v1/nodes/node-7");
        (node["runs"] == json!([])).then_some(())
    });
    let evicted = &pair.home.run(&id)["attempts"][0];
    assert_eq!(evicted["end_kind"], "evicted", "{evicted:#}");
    cli(&["nodes", "uncordon", "node-7"]).expect(0);
    assert_eq!(pair.home.wait_for_end(&queued)["state"], "succeeded");
}

#[test]
fn runs_continue_during_database_outage_and_their_costs_are_recorded_afterwards() {
    let Some(server) = Postgres::start() else {
        return;
    };
    let database = server.database();
    let mut pair = ProcessPair::start_on(Some(database.clone()));
    let (first, go) = pair.submit_waiting("a", 0);
    server.stop();
    std::fs::write(go, "").unwrap();
    assert_eq!(pair.home.wait_for_end(&first)["state"], "succeeded");
    // The coordinator can even start without the database.
    kill(&mut pair.coordinator);
    pair.start_coordinator();
    pair.wait_until_connected();
    let spec = json!({"name": "b", "command": ["true"], "gpus": 1, "tags": {"team": "nlp"}});
    let second = pair.home.submit("b", &spec);
    assert_eq!(pair.home.wait_for_end(&second)["state"], "succeeded");
    let listed = pair
        .home
        .cli(&["runs", "list", "--tag", "team=nlp", "--json"]);
    let listed = listed.json();
    assert_eq!(listed["runs"].as_array().unwrap().len(), 2, "{listed:#}");
    assert!(listed["notice"].is_string(), "{listed:#}");
    let rejected = pair.home.cli(&["cost", "--by", "team", "--json"]).error(6);
    assert_eq!(rejected["code"], "unavailable", "{rejected:#}");
    assert!(
        rejected["hint"].as_str().unwrap().contains("runs continue"),
        "{rejected:#}"
    );

    server.resume();
    eventually("the ledger has both runs", || {
        let runs = server.sql(&database, "SELECT COUNT(DISTINCT run) FROM ledger");
        (runs.expect(0).trim() == "2").then_some(())
    });
    eventually("the cost report is available again", || {
        (pair.home.cli(&["cost", "--by", "team"]).code == 0).then_some(())
    });
    let log = pair.home.log();
    assert!(log.contains("tracking store"), "{log}");
    assert!(!log.contains("4ss"), "the password is in the log: {log}");
}

#[test]
fn restart_with_an_empty_postgres_database_keeps_the_history() {
    let Some(server) = Postgres::shared() else {
        return;
    };
    let mut pair = ProcessPair::start();
    let spec = json!({"name": "a", "command": ["true"], "gpus": 1, "tags": {"team": "nlp"}});
    pair.home.wait_for_end(&pair.home.submit("a", &spec));
    kill(&mut pair.coordinator);
    let database = server.database();
    pair.database = Some(database.clone());
    pair.start_coordinator();
    let query = |sql| server.sql(&database, sql).expect(0).trim().to_owned();
    eventually("the ledger has the run", || {
        (query("SELECT COUNT(*) FROM ledger") == "1").then_some(())
    });
    assert_eq!(query("SELECT MIN(entry_sequence) FROM audit"), "1");
    pair.home.cli(&["audit", "verify"]).expect(0);
}
