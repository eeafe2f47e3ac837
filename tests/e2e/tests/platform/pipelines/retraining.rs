//! The retraining loop across a leader failover: a drift alert starts a pipeline, whose new model version passes the
//! gates and the canary and reaches production.

use super::execution::steps;
use platform_e2e::ports::free_address;
use platform_e2e::{Cluster, HttpClient, Postgres, eventually, finish};
use serde_json::{Value, json};
use std::fs;
use std::process::Child;

/// Pipeline that trains three threshold classifiers and deploys the best.
const NIGHTLY: &str = r#"
import json
import os
import pathlib
import time

import engineersofai_platform as platform
from engineersofai_platform import step

SIGNS = pathlib.Path(os.environ["SIGNS"])


@platform.model
class Border:
    def __init__(self, border):
        self.border = border

    def predict(self, rows):
        return [int(row[0] > self.border) for row in rows]


@step
def prepare(path):
    data = json.load(open(path))
    return data["rows"], data["labels"]


@step(gpus=1)
def train(rows, labels, part):
    with open(SIGNS / "trained", "a") as trained:
        print(part, file=trained)
    while (SIGNS / "hold").exists():
        time.sleep(0.05)
    model = Border(sorted(rows)[int(len(rows) * part)][0])
    correct = [answer == label for answer, label in zip(model.predict(rows), labels)]
    platform.current_run().log_metrics({"val_accuracy": sum(correct) / len(correct)})
    return model


@platform.pipeline(tags={"team": "growth"})
def nightly(path):
    rows, labels = prepare(path)
    models = train.map(rows, labels, part=[0.2, 0.5, 0.8])
    best = max(models, key=lambda result: result.metrics["val_accuracy"])
    platform.deploy(best.register("churn", example=[[1.0]], reference=rows), production=True)
"#;

/// Generates 400 labelled rows with values starting at `min`.
fn data(min: u32, is_large: fn(u32) -> bool) -> Value {
    let rows: Vec<[f64; 1]> = (0..400)
        .map(|step| [f64::from(min) + f64::from(step) / 100.0])
        .collect();
    let labels: Vec<u8> = (0..400).map(|step| u8::from(is_large(step))).collect();
    json!({"rows": rows, "labels": labels})
}

struct Gateway(Child);

impl Drop for Gateway {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Retries a command until it succeeds, and returns its JSON output.
fn cli_json(cluster: &Cluster, arguments: &[&str]) -> Value {
    eventually("a leader responds", || {
        let output = cluster.cli(&[arguments, &["--json"]].concat());
        (output.code == 0).then(|| output.json())
    })
}

/// Waits for the pipeline run that follows `after` to succeed, calling `send_traffic` on each poll.
fn next_pipeline(cluster: &Cluster, after: &Value, mut send_traffic: impl FnMut()) -> Value {
    let ended = eventually("the next pipeline has ended", || {
        send_traffic();
        let pipeline = cli_json(cluster, &["pipelines", "show", "nightly"]);
        (pipeline["run"]["id"] != *after && pipeline["run"]["ended_us"].is_u64())
            .then_some(pipeline)
    });
    let log = cluster.cli(&["pipelines", "logs", "nightly"]).stdout;
    assert_eq!(ended["run"]["state"], "succeeded", "{log}");
    ended
}

#[test]
fn drift_triggers_retraining_and_deployment_despite_leader_failover() {
    let Some(server) = Postgres::start() else {
        return;
    };
    let mut cluster = Cluster::start_on(3, Some(server.database()));
    cluster.join_node("node-1", "4xA100-80G");
    let created = cli_json(
        &cluster,
        &["tokens", "create", "--user", "gateway", "--role", "gateway"],
    );
    let address = free_address();
    let _gateway = Gateway(cluster.gateway(address, created["secret"].as_str().unwrap()));
    let gateway = HttpClient {
        address,
        token: Some(cluster.token().to_owned()),
    };
    let post = |path: &str, body: &Value| {
        gateway
            .send("POST", path, None, body.to_string().as_bytes())
            .unwrap()
            .expect_ok()
    };

    let (project, markers) = (
        cluster.folder().join("project"),
        tempfile::tempdir().unwrap(),
    );
    let (markers, path) = (markers.path(), markers.path().join("data.json"));
    fs::create_dir(&project).unwrap();
    fs::write(project.join("nightly.py"), NIGHTLY).unwrap();
    fs::write(&path, data(0, |step| step > 200).to_string()).unwrap();
    let (parameter, variable) = (
        format!("path={}", path.display()),
        format!("SIGNS={}", markers.display()),
    );
    let administrator = cluster.administrator();
    let in_project = |command: &[&str]| {
        let arguments = [
            command,
            &["nightly.py", "--param", &parameter, "--env", &variable],
        ]
        .concat();
        finish(administrator.command(&arguments).current_dir(&project))
    };
    in_project(&["pipelines", "run"]).expect(0);
    let first = cli_json(&cluster, &["pipelines", "show", "nightly"]);
    assert_eq!(
        first["decisions"],
        json!([{"model": "churn", "version": 1, "outcome": "production"}])
    );
    in_project(&["schedule", "--on-alert", "churn"]).expect(0);

    // Introduce drift by shifting all inputs up.
    let shifted = data(10, |step| step > 200);
    fs::write(&path, shifted.to_string()).unwrap();
    fs::write(markers.join("hold"), "").unwrap();
    let trainings = || {
        fs::read_to_string(markers.join("trained"))
            .unwrap()
            .lines()
            .count()
    };
    let drifted = json!({"rows": shifted["rows"]});
    eventually("the drift has started the training", || {
        post("/churn", &drifted);
        (trainings() == 6).then_some(())
    });
    assert_eq!(
        cli_json(&cluster, &["alerts"])["alerts"][0]["kind"],
        "drift"
    );
    cluster.kill(cluster.leader());
    fs::remove_file(markers.join("hold")).unwrap();
    let send_traffic = || (0..40).for_each(|_| drop(post("/churn", &json!([[11.0]]))));
    let second = next_pipeline(&cluster, &first["run"]["id"], send_traffic);
    assert_eq!(
        second["decisions"],
        json!([{"model": "churn", "version": 2, "outcome": "production"}])
    );
    assert!(
        second["cause"]
            .as_str()
            .unwrap()
            .starts_with("churn v1 drifts in"),
        "{second}"
    );
    eventually("the new version serves requests", || {
        (post("/churn", &json!([[11.0], [13.0]]))["predictions"] == json!([0, 1])).then_some(())
    });
    let history = cluster.cli(&["deployments", "history", "churn"]);
    assert!(history.expect(0).contains("50 %"), "{}", history.stdout);

    // The failover must not have repeated any work.
    assert_eq!(trainings(), 6);
    assert_eq!(
        cli_json(&cluster, &["pipelines", "list"])["pipelines"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        cli_json(&cluster, &["models", "show", "churn"])["versions"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(steps(&second).len(), 5);
    assert!(
        steps(&second)
            .iter()
            .all(|step| step["attempts"] == 1 && step["cached"] == false),
        "{second}"
    );

    // Steps are charged separately, and only the training steps used GPUs.
    let all = || steps(&first).iter().chain(steps(&second));
    assert!(all().all(|step| (step["cost_micro"] != 0) == (step["function"] == "train")));
    let charged: u64 = all().map(|step| step["cost_micro"].as_u64().unwrap()).sum();
    let report = cli_json(&cluster, &["cost", "--by", "step"]);
    let train_row = report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["key"] == "train");
    let reported = train_row.unwrap_or_else(|| panic!("{report}"))["cost_micro"]
        .as_u64()
        .unwrap();
    assert!(
        reported.abs_diff(charged) <= 6,
        "{reported} and {charged} differ by more than their rounding"
    );

    let lineage = cli_json(&cluster, &["models", "lineage", "churn"]);
    let names: Vec<&Value> = steps(&lineage).iter().map(|step| &step["name"]).collect();
    assert_eq!(
        (&lineage["version"], names.len(), names[1]),
        (&json!(2), 3, &json!("train(part=0.5)"))
    );
    assert_eq!(
        steps(&lineage)[0]["data"][0]["address"],
        path.to_str().unwrap()
    );
    assert_ne!(steps(&lineage)[0]["data"], steps(&first)[0]["data"]);

    // Make the labels unlearnable: live accuracy drops, and no retrained model passes the gate.
    let unlearnable = data(10, |step| step % 2 == 0);
    fs::write(&path, unlearnable.to_string()).unwrap();
    assert!(
        post("/churn/labels", &unlearnable)["accuracy"]
            .as_f64()
            .unwrap()
            < 0.6
    );
    let third = next_pipeline(&cluster, &second["run"]["id"], || ());
    assert!(
        third["cause"]
            .as_str()
            .unwrap()
            .contains("live accuracy of churn v2"),
        "{third}"
    );
    let decision = &third["decisions"][0];
    assert_eq!(
        (&decision["version"], &decision["outcome"]),
        (&json!(3), &json!("kept"))
    );
    assert!(
        decision["reason"]
            .as_str()
            .unwrap()
            .contains("val_accuracy"),
        "{decision}"
    );
    assert_eq!(
        cli_json(&cluster, &["deployments", "show", "churn"])["production"],
        2
    );
}
