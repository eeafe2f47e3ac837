//! Pipeline execution: steps as runs, caching, errors, crash recovery and scheduled starts.

use crate::nodes::docker::IMAGE;
use platform_e2e::platform::signal;
use platform_e2e::{Platform, eventually, require_docker};
use rustix::process::Signal;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;

const COUNTING: &str = r#"
import pathlib
import tempfile

import engineersofai_platform as platform
from engineersofai_platform import step


class Words:
    def __init__(self, all):
        self.all = all


@step
def read(path):
    folder = pathlib.Path(tempfile.mkdtemp())
    (folder / "copy.txt").write_text(open(path).read())
    return Words(open(path).read().split()), folder


@step(gpus=1)
def count(words, folder, letter):
    assert (folder / "copy.txt").read_text().split() == words.all
    found = sum(word.count(letter) for word in words.all)
    with platform.training_run() as run:
        run.log_metrics({"found": found})
    return {"letter": letter}


@platform.pipeline(tags={"team": "letters"})
def letters(path):
    words, folder = read(path)
    counts = count.map(words, folder, letter=["a", "b"])
    best = max(counts, key=lambda result: result.metrics["found"])
    print("best:", best.value["letter"])
"#;

pub fn steps(pipeline: &Value) -> &[Value] {
    pipeline["steps"].as_array().unwrap()
}

fn show_pipeline(platform: &Platform, name: &str) -> Value {
    platform.cli(&["pipelines", "show", name, "--json"]).json()
}

fn path_str(path: &Path) -> &str {
    path.to_str().unwrap()
}

#[test]
fn reruns_only_steps_with_changed_code_or_data() {
    let platform = Platform::start();
    let folder = platform.code("letters", &[("letters.py", COUNTING)]);
    let data = platform
        .code("data", &[("words.txt", "aa ab")])
        .join("words.txt");
    let parameter = format!("path={}", path_str(&data));
    let run = |extra_args: &[&str], best: &str| {
        let arguments = [
            &["pipelines", "run", "letters.py", "--param", &parameter],
            extra_args,
        ]
        .concat();
        let ran = platform.cli_in(&folder, &arguments);
        assert!(
            ran.expect(0).contains(&format!("best: {best}")),
            "{}{}",
            ran.stdout,
            ran.stderr
        );
        let pipeline = show_pipeline(&platform, "letters");
        steps(&pipeline)
            .iter()
            .map(|step| step["cached"] == true)
            .collect::<Vec<_>>()
    };
    assert_eq!(run(&[], "a"), [false; 3]);
    let first = show_pipeline(&platform, "letters");
    let counting = platform.run(steps(&first)[1]["run"].as_str().unwrap());
    assert_eq!(
        (&first["run"]["spec"]["gpus"], &counting["spec"]["gpus"]),
        (&json!(0), &json!(1))
    );
    assert_eq!(
        counting["spec"]["tags"],
        json!({"team": "letters", "pipeline": "letters", "step": "count"})
    );

    let edited = COUNTING.replace("@step(gpus=1)", "# A comment.\n@step(gpus=1, retries=1)");
    fs::write(folder.join("letters.py"), &edited).unwrap();
    assert_eq!(run(&[], "a"), [true; 3]);
    fs::write(
        folder.join("letters.py"),
        edited.replace("found = sum", "found = 1 + sum"),
    )
    .unwrap();
    assert_eq!(run(&[], "a"), [true, false, false]);
    fs::write(&data, "bb ab").unwrap();
    assert_eq!(run(&[], "b"), [false; 3]);
    assert_eq!(run(&["--fresh"], "b"), [false; 3]);

    let runs = || {
        platform.http().get("/v1/runs")["runs"]
            .as_array()
            .unwrap()
            .len()
    };
    let before = runs();
    run(&["--dev"], "b");
    assert_eq!(runs(), before);
    let picture = folder.join("steps.svg");
    platform
        .cli(&["pipelines", "show", "letters", "--svg", path_str(&picture)])
        .expect(0);
    assert!(fs::read_to_string(picture).unwrap().contains("count × 2"));
}

const FRAGILE: &str = r#"
import os
import pathlib
import time

import engineersofai_platform as platform
from engineersofai_platform import step

SIGNS = pathlib.Path(os.environ["SIGNS"])


@step
def wait_for(name):
    with open(SIGNS / "calls", "a") as calls:
        print(name, file=calls)
    while not (SIGNS / name).exists():
        time.sleep(0.05)


@step
def divide(by):
    return 1 / by


@platform.pipeline(tags={"team": "nlp"})
def fragile():
    wait_for("first")
    (SIGNS / "process").write_text(str(os.getpid()))
    wait_for("second")
    try:
        divide(0)
    except ZeroDivisionError as error:
        assert "return 1 / by" in error.traceback
        print("caught in", error.run)
    wait_for("never")


fragile()
"#;

#[test]
fn pipeline_resumes_after_kill_catches_errors_and_cancels_steps() {
    let platform = Platform::start();
    let folder = platform.code("fragile", &[("fragile.py", FRAGILE)]);
    let markers = platform.code("signs", &[("first", "")]);
    let variable = format!("SIGNS={}", path_str(&markers));
    let submitted = platform.cli_in(
        &folder,
        &["run", "--detach", "--env", &variable, "fragile.py"],
    );
    let id = submitted.expect(0).trim().to_owned();
    let wait_for_calls = |expected: &str| {
        eventually(expected, || {
            assert!(
                platform.run(&id)["ended_us"].is_null(),
                "{}",
                platform.cli(&["logs", &id]).stdout
            );
            (fs::read_to_string(markers.join("calls")).ok()? == expected).then_some(())
        });
    };
    wait_for_calls("first\nsecond\n");
    signal(
        fs::read_to_string(markers.join("process"))
            .unwrap()
            .parse()
            .unwrap(),
        Signal::KILL,
    );
    eventually("the second attempt is running", || {
        (platform.run(&id)["attempts"][1]["state"] == "running").then_some(())
    });
    fs::write(markers.join("second"), "").unwrap();
    wait_for_calls("first\nsecond\nnever\n");
    let log = platform.cli(&["pipelines", "logs", "fragile", "--step", "divide"]);
    assert!(log.expect(0).contains("ZeroDivisionError"));

    platform
        .cli(&["pipelines", "stop", "fragile", "--yes"])
        .expect(0);
    eventually("the running step is cancelled", || {
        let pipeline = show_pipeline(&platform, "fragile");
        let states: Vec<&Value> = steps(&pipeline).iter().map(|step| &step["state"]).collect();
        (states == ["succeeded", "succeeded", "failed", "cancelled"]).then_some(())
    });
}

#[test]
fn pipeline_and_steps_run_in_containers() {
    if !require_docker() {
        return;
    }
    let platform = Platform::start();
    let source = COUNTING.replace("@step(gpus=1)", "@step");
    let folder = platform.code(
        "letters",
        &[("letters.py", &source), ("words.txt", "bb ab")],
    );
    let arguments = [
        "pipelines",
        "run",
        "letters.py",
        "--param",
        "path=words.txt",
        "--image",
        IMAGE,
    ];
    assert!(
        platform
            .cli_in(&folder, &arguments)
            .expect(0)
            .contains("best: b")
    );
    let step = platform.run(
        steps(&show_pipeline(&platform, "letters"))[0]["run"]
            .as_str()
            .unwrap(),
    );
    assert_eq!(step["spec"]["image"], IMAGE);
}

const CHAIN: &str = r#"
import engineersofai_platform as platform


@platform.pipeline(tags={"team": "nlp"})
def load(day):
    print("loaded for", day)


@platform.pipeline(tags={"team": "nlp"})
def report():
    raise SystemExit("no printer")
"#;

#[test]
fn schedules_fire_on_triggers_and_pause_after_failures() {
    let platform = Platform::start();
    let folder = platform.code("chain", &[("chain.py", CHAIN)]);
    let data = platform.code("data", &[("rows.csv", "1")]);
    let schedule =
        |arguments: &[&str]| platform.cli_in(&folder, &[&["schedule"], arguments].concat());
    let view = |name: &str| platform.http().get(&format!("/v1/schedules/{name}"));
    schedule(&["load", "--cron", "@daily"]).expect(2);
    schedule(&["chain.py:load", "--on-change", "rows.csv"]).expect(2);
    schedule(&["chain.py:load", "--cron", "0 0 30 2 *"]).expect(2);
    let on_change = [
        "--on-change",
        path_str(&data),
        "--check-every",
        "1s",
        "--param",
        "day={date}",
    ];
    schedule(&[&["chain.py:load"], &on_change[..]].concat()).expect(0);
    schedule(&[
        "chain.py:report",
        "--after-pipeline",
        "load",
        "--max-failures",
        "1",
    ])
    .expect(0);

    let first = eventually("the data is checked", || {
        view("load")["last_check"].as_str().map(str::to_owned)
    });
    eventually("the data is checked again", || {
        (view("load")["last_check"] != first.as_str()).then_some(())
    });
    assert_eq!(view("load")["history"], json!([]));
    fs::write(data.join("more.csv"), "").unwrap();
    let alert = eventually("the second schedule has paused itself", || {
        platform.http().get("/v1/alerts")["alerts"].get(0).cloned()
    });
    assert_eq!(alert["subject"], "report");
    assert!(
        platform
            .cli(&["ps"])
            .stderr
            .contains("schedule report has paused itself: its last run failed")
    );
    let loaded = view("load")["history"].clone();
    assert_eq!(
        (loaded.as_array().unwrap().len(), &loaded[0]["cause"]),
        (1, &json!("the data has changed"))
    );
    let day = &loaded[0]["due"].as_str().unwrap()[..10];
    assert!(
        platform
            .cli(&["pipelines", "logs", "load"])
            .stdout
            .contains(&format!("loaded for {day}"))
    );
    schedule(&["remove", "load"]).expect(0);

    schedule(&[
        "--name",
        "tick",
        "--tag",
        "team=nlp",
        "--cron",
        "* * * * * *",
        "--",
        "true",
    ])
    .expect(0);
    eventually("the cron schedule has run twice", || {
        let history = view("tick")["history"].as_array()?.clone();
        (history
            .iter()
            .filter(|start| start["outcome"] == "succeeded")
            .count()
            >= 2)
            .then_some(())
    });
}
