//! The SDK outside a platform run: online, offline, and with the example from the product page.

use platform_e2e::platform::finish;
use platform_e2e::{CommandOutput, Options, Platform, eventually};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Command;

fn sdk() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/python")
}

/// Runs a Python script with the SDK outside the platform, as on a laptop.
pub fn python(
    platform: &Platform,
    folder: &Path,
    script: &str,
    environment: &[(&str, &str)],
) -> CommandOutput {
    let mut command = Command::new("python3");
    command
        .arg(script)
        .current_dir(folder)
        .env("PYTHONPATH", sdk())
        .env("PLATFORM_HOME", platform.home());
    for name in [
        "PLATFORM_URL",
        "PLATFORM_TOKEN",
        "PLATFORM_SPOOL",
        "PLATFORM_RUN_ID",
    ] {
        command.env_remove(name);
    }
    finish(command.envs(environment.iter().copied()))
}

fn tracked_runs(platform: &Platform) -> Vec<Value> {
    platform.http().get("/v1/tracking")["runs"]
        .as_array()
        .unwrap()
        .clone()
}

const LOGGING_SCRIPT: &str = r#"
import engineersofai_platform as platform
with platform.training_run(name="laptop", tags={"team": "nlp"}) as run:
    for step in range(50):
        run.log_metrics({"loss": 1.0 / (step + 1)}, step=step)
    version = run.register_model([1, 2, 3], "laptop-model", framework="pickle", wait_seconds=5)
print("version", version.version)
"#;

#[test]
fn local_script_logs_to_configured_server() {
    let platform = Platform::start();
    let folder = platform.code("laptop", &[("train.py", LOGGING_SCRIPT)]);
    let created = platform
        .cli(&["tokens", "create", "--user", "ada", "--json"])
        .json();
    let token = created["secret"].as_str().unwrap();
    let url = platform.url();
    let other_home = platform.folder().join("elsewhere").display().to_string();
    let output = python(
        &platform,
        &folder,
        "train.py",
        &[
            ("PLATFORM_URL", &url),
            ("PLATFORM_TOKEN", token),
            ("PLATFORM_HOME", &other_home),
        ],
    );
    assert!(output.expect(0).contains("version 1"), "{output:?}");
    let runs = tracked_runs(&platform);
    assert_eq!(runs.len(), 1);
    assert_eq!(
        (runs[0]["name"].as_str(), runs[0]["user"].as_str()),
        (Some("laptop"), Some("ada"))
    );
    assert_eq!(runs[0]["status"], "finished");
    let shown = platform.http().get(&format!(
        "/v1/tracking/{}",
        runs[0]["run"].as_str().unwrap()
    ));
    assert_eq!(shown["metrics"]["loss"]["count"], 50);
    assert!(
        platform
            .cli(&["runs", "list", "--tracked"])
            .expect(0)
            .contains("laptop")
    );
}

#[test]
fn sync_uploads_runs_logged_offline() {
    let mut platform = Platform::prepare(Options::default());
    let folder = platform.code("laptop", &[("train.py", LOGGING_SCRIPT)]);
    let output = python(&platform, &folder, "train.py", &[]);
    output.expect(0);
    let before = platform.cli(&["sync", "--dry-run"]);
    assert_ne!(before.code, 101, "{before:?}");
    platform.launch();
    platform.wait_until_ready();
    assert_eq!(tracked_runs(&platform).len(), 0);
    let dry = platform.cli(&["sync", "--dry-run"]);
    dry.expect(0);
    assert_eq!(tracked_runs(&platform).len(), 0, "a dry run sends nothing");
    platform.cli(&["sync"]).expect(0);
    let runs = tracked_runs(&platform);
    assert_eq!(runs.len(), 1, "{runs:#?}");
    let path = format!("/v1/tracking/{}", runs[0]["run"].as_str().unwrap());
    assert_eq!(platform.http().get(&path)["metrics"]["loss"]["count"], 50);
    platform.cli(&["sync"]).expect(0);
    assert_eq!(
        platform.http().get(&path)["metrics"]["loss"]["count"],
        50,
        "a second sync must not duplicate points"
    );
    assert_eq!(
        platform.http().get("/v1/models/laptop-model")["versions"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[test]
fn python_and_rust_send_the_same_records() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/compare_senders.py");
    let mut command = Command::new("python3");
    command.arg(script).arg(platform_e2e::binary());
    finish(command.env("PYTHONPATH", sdk())).expect(0);
}

#[test]
fn server_crash_neither_blocks_script_nor_loses_metrics() {
    let mut platform = Platform::start();
    let go = platform.folder().join("go");
    let begun = platform.folder().join("begun");
    let script = format!(
        r#"
import os, time
import engineersofai_platform as platform
with platform.training_run(name="survivor") as run:
    for step in range(100):
        run.log_metrics({{"loss": step}}, step=step)
    open({begun:?}, "w").close()
    while not os.path.exists({go:?}):
        time.sleep(0.02)
    for step in range(100, 200):
        run.log_metrics({{"loss": step}}, step=step)
    print("logged")
"#
    );
    let folder = platform.code("laptop", &[("train.py", &script)]);
    std::thread::scope(|scope| {
        let platform = &mut platform;
        let environment = [("PLATFORM_DRAIN_SECONDS", "1")];
        let running = {
            let home = platform.home();
            let folder = folder.clone();
            scope.spawn(move || {
                let mut command = Command::new("python3");
                command
                    .arg("train.py")
                    .current_dir(&folder)
                    .env("PYTHONPATH", sdk())
                    .env("PLATFORM_HOME", home);
                finish(command.envs(environment))
            })
        };
        eventually("the script has started", || begun.exists().then_some(()));
        platform.kill();
        std::fs::write(&go, "").unwrap();
        // The script ends while the server is still down, which proves that no SDK call waits for the server.
        let output = running.join().unwrap();
        assert!(output.expect(0).contains("logged"), "{output:?}");
        platform.launch();
        platform.wait_until_ready();
    });
    platform.cli(&["sync"]).expect(0);
    let runs = tracked_runs(&platform);
    assert_eq!(runs.len(), 1);
    let path = format!(
        "/v1/tracking/{}/metrics?key=loss&max_points=1000",
        runs[0]["run"].as_str().unwrap()
    );
    let expected: Vec<(i64, f64)> = (0..200).map(|step| (step, step as f64)).collect();
    assert_eq!(
        crate::main_job::points(&platform.http().get(&path)),
        expected
    );
}

/// The example from the product page, verbatim.
const PRODUCT_EXAMPLE: &str = r#"import engineersofai_platform as platform

with platform.training_run(
    name="bert-finetuning",
    tags={"team": "nlp", "project": "document-classifier"},
) as run:
    model = train_bert(config)
    run.log_metrics({"val_accuracy": 0.91})
    run.register_model(model, "document-classifier")
"#;

/// Defines the `config` and `train_bert` that the example needs. Trains a perceptron on linearly separable data.
const EXAMPLE_PRELUDE: &str = r#"
import random
import engineersofai_platform


@engineersofai_platform.model
class Perceptron:
    def __init__(self):
        self.weights = [0.0, 0.0, 0.0]

    def predict(self, x, y):
        return 1 if self.weights[0] * x + self.weights[1] * y + self.weights[2] > 0 else -1


def train_bert(config):
    rows = random.Random(config["seed"])
    data = [(x, y, 1 if x + 2 * y > 0.1 else -1) for x, y in ((rows.uniform(-1, 1), rows.uniform(-1, 1)) for _ in range(200))]
    model = Perceptron()
    for _ in range(config["epochs"]):
        for x, y, label in data:
            if model.predict(x, y) != label:
                model.weights = [w + label * v for w, v in zip(model.weights, (x, y, 1.0))]
    assert sum(model.predict(x, y) == label for x, y, label in data) > 180
    return model


config = {"seed": 7, "epochs": 50}
"#;

#[test]
fn product_example_runs_verbatim_on_platform_and_locally() {
    let platform = Platform::start();
    let script = format!("{EXAMPLE_PRELUDE}\n{PRODUCT_EXAMPLE}");
    let folder = platform.code("seed", &[("train.py", &script)]);
    platform
        .cli_in(&folder, &["run", "--tag", "team=nlp", "train.py"])
        .expect(0);
    let model = eventually("the model is registered", || {
        let reply = platform
            .http()
            .send("GET", "/v1/models/document-classifier", None, b"")
            .ok()?;
        (reply.status == 200).then(|| reply.json())
    });
    assert_eq!(model["versions"][0]["run"], "run-1", "{model:#}");
    let tracked = eventually("tracking is complete", || {
        let tracked = platform.http().get("/v1/tracking/run-1");
        (tracked["status"] == "finished").then_some(tracked)
    });
    assert_eq!(tracked["name"], "bert-finetuning");
    assert_eq!(tracked["metrics"]["val_accuracy"]["value"], 0.91);
    python(&platform, &folder, "train.py", &[]).expect(0);
    assert_eq!(
        platform.http().get("/v1/models/document-classifier")["versions"]
            .as_array()
            .unwrap()
            .len(),
        2
    );
}

const SAVES_BEFORE_STOP: &str = r#"
import os, signal, time
import engineersofai_platform as platform
with platform.training_run() as run:
    signal.signal(signal.SIGTERM, lambda *_: (os.write(1, b"terminated\n"), os._exit(143)))
    step = 0
    while True:
        if run.should_checkpoint():
            print("saves", flush=True)
            run.log_checkpoint(step=step)
        if step == 0:
            print("trains", flush=True)
        step += 1
        time.sleep(0.01)
"#;

#[test]
fn stopped_run_saves_a_checkpoint_before_it_exits() {
    let platform = Platform::start();
    let spec = json!({
        "name": "train", "command": ["python3", "-c", SAVES_BEFORE_STOP], "tags": {"team": "nlp"},
    });
    let run = platform.submit("train", &spec);
    eventually("training has started", || {
        let log = platform.cli(&["logs", &run]).stdout;
        log.contains("trains").then_some(())
    });
    platform.cli(&["stop", &run, "--yes"]).expect(0);
    platform.wait_for_end(&run);
    let log = platform.cli(&["logs", &run]).stdout;
    // "terminated" proves that SIGTERM followed the checkpoint, rather than SIGKILL after the grace period.
    assert_eq!(log, "trains\nsaves\nterminated\n");
}
