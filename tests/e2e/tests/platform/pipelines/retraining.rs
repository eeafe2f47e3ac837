//! The whole circle: a served model gets drifted inputs, the alert starts a pipeline, and that brings a version trained on
//! new data through gates and canary into production, although the leader dies on the way.

use super::execution::steps;
use platform_e2e::ports::free_address;
use platform_e2e::{Cluster, Http, Postgres, eventually, finish};
use serde_json::{Value, json};
use std::fs;
use std::process::Child;

/// Sizes above a border are large. The best of three borders is deployed.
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

/// 400 sizes from `least` on, and which of them are large.
fn data(least: u32, is_large: fn(u32) -> bool) -> Value {
    let rows: Vec<[f64; 1]> = (0..400)
        .map(|step| [f64::from(least) + f64::from(step) / 100.0])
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

/// What a command prints, once a leader answers.
fn read(cluster: &Cluster, arguments: &[&str]) -> Value {
    eventually("a leader answers", || {
        let answer = cluster.cli(&[arguments, &["--json"]].concat());
        (answer.code == 0).then(|| answer.json())
    })
}

/// The pipeline that comes after this run, when it has ended. Callers ask the model meanwhile.
fn next_pipeline(cluster: &Cluster, after: &Value, mut ask: impl FnMut()) -> Value {
    let ended = eventually("the next pipeline has ended", || {
        ask();
        let pipeline = read(cluster, &["pipelines", "show", "nightly"]);
        (pipeline["run"]["id"] != *after && pipeline["run"]["ended_us"].is_u64())
            .then_some(pipeline)
    });
    let log = cluster.cli(&["pipelines", "logs", "nightly"]).stdout;
    assert_eq!(ended["run"]["state"], "succeeded", "{log}");
    ended
}

#[test]
fn drift_starts_a_pipeline_that_brings_a_new_version_into_production_while_the_leader_dies() {
    let Some(server) = Postgres::start() else {
        return;
    };
    let mut cluster = Cluster::start_on(3, Some(server.database()));
    cluster.join_node("node-1", "4xA100-80G");
    let created = read(
        &cluster,
        &["tokens", "create", "--user", "gateway", "--role", "gateway"],
    );
    let address = free_address();
    let _gateway = Gateway(cluster.gateway(address, created["secret"].as_str().unwrap()));
    let gateway = Http {
        address,
        token: Some(cluster.token().to_owned()),
    };
    let post = |path: &str, body: &Value| {
        gateway
            .send("POST", path, None, body.to_string().as_bytes())
            .unwrap()
            .expect_ok()
    };

    let (project, signs) = (
        cluster.folder().join("project"),
        tempfile::tempdir().unwrap(),
    );
    let (signs, path) = (signs.path(), signs.path().join("data.json"));
    fs::create_dir(&project).unwrap();
    fs::write(project.join("nightly.py"), NIGHTLY).unwrap();
    fs::write(&path, data(0, |step| step > 200).to_string()).unwrap();
    let (parameter, variable) = (
        format!("path={}", path.display()),
        format!("SIGNS={}", signs.display()),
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
    let first = read(&cluster, &["pipelines", "show", "nightly"]);
    assert_eq!(
        first["decisions"],
        json!([{"model": "churn", "version": 1, "outcome": "production"}])
    );
    in_project(&["schedule", "--on-alert", "churn"]).expect(0);

    // The world changes: all sizes grow.
    let grown = data(10, |step| step > 200);
    fs::write(&path, grown.to_string()).unwrap();
    fs::write(signs.join("hold"), "").unwrap();
    let trainings = || {
        fs::read_to_string(signs.join("trained"))
            .unwrap()
            .lines()
            .count()
    };
    let drifted = json!({"rows": grown["rows"]});
    eventually("the drift has started the training", || {
        post("/churn", &drifted);
        (trainings() == 6).then_some(())
    });
    assert_eq!(read(&cluster, &["alerts"])["alerts"][0]["kind"], "drift");
    cluster.kill(cluster.leader());
    fs::remove_file(signs.join("hold")).unwrap();
    let ask_often = || (0..40).for_each(|_| drop(post("/churn", &json!([[11.0]]))));
    let second = next_pipeline(&cluster, &first["run"]["id"], ask_often);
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
    eventually("the new version answers", || {
        (post("/churn", &json!([[11.0], [13.0]]))["predictions"] == json!([0, 1])).then_some(())
    });
    let history = cluster.cli(&["deployments", "history", "churn"]);
    assert!(history.expect(0).contains("50 %"), "{}", history.stdout);

    // Nothing has run twice.
    assert_eq!(trainings(), 6);
    assert_eq!(
        read(&cluster, &["pipelines", "list"])["pipelines"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
    assert_eq!(
        read(&cluster, &["models", "show", "churn"])["versions"]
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

    // Each step is charged for itself, and only the trainings had GPUs.
    let all = || steps(&first).iter().chain(steps(&second));
    assert!(all().all(|step| (step["cost_micro"] != 0) == (step["function"] == "train")));
    let charged: u64 = all().map(|step| step["cost_micro"].as_u64().unwrap()).sum();
    let report = read(&cluster, &["cost", "--by", "step"]);
    let of_train = report["rows"]
        .as_array()
        .unwrap()
        .iter()
        .find(|row| row["key"] == "train");
    let reported = of_train.unwrap_or_else(|| panic!("{report}"))["cost_micro"]
        .as_u64()
        .unwrap();
    assert!(
        reported.abs_diff(charged) <= 6,
        "{reported} and {charged} differ by more than their rounding"
    );

    let lineage = read(&cluster, &["models", "lineage", "churn"]);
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

    // Now size says nothing any more. True labels show it, and no border passes the gate.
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
    let kept = &third["decisions"][0];
    assert_eq!(
        (&kept["version"], &kept["outcome"]),
        (&json!(3), &json!("kept"))
    );
    assert!(
        kept["reason"].as_str().unwrap().contains("val_accuracy"),
        "{kept}"
    );
    assert_eq!(
        read(&cluster, &["deployments", "show", "churn"])["production"],
        2
    );
}
