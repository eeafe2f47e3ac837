//! Checkpoints are restored atomically after a retry, preemption, stall or crash.

use crate::nodes::docker::{IMAGE, start_with_docker};
use platform_e2e::random::Random;
use platform_e2e::{Platform, SecondNode, eventually};
use serde_json::{Value, json};

/// Submits a script with flags, and returns the run's id.
pub fn submit(platform: &Platform, script: &str, flags: &str) -> String {
    let folder = platform.code("project", &[("train.py", script)]);
    let command = format!("run --quiet --detach --tag team=nlp {flags} train.py");
    let submitted = platform.cli_in(&folder, &command.split_whitespace().collect::<Vec<_>>());
    submitted.expect(0).trim().to_owned()
}

pub fn log(platform: &Platform, run: &str) -> String {
    platform.cli(&["logs", run]).stdout
}

/// Waits until the run has succeeded and finished uploading, and returns its tracking data.
pub fn wait_for_success(platform: &Platform, run: &str) -> Value {
    let waited = platform.cli(&["runs", "wait", run]);
    assert_eq!(waited.code, 0, "{waited:?}\n{}", log(platform, run));
    platform.http().get(&format!("/v1/tracking/{run}"))
}

fn without_delays(platform: Platform) -> Platform {
    platform
        .cli(&[
            "policy",
            "set",
            "--retry-wait",
            "1ms",
            "--minimum-run",
            "1ms",
        ])
        .expect(0);
    platform
}

fn preempt_at(platform: &Platform, run: &str, line: &str) {
    eventually(line, || log(platform, run).contains(line).then_some(()));
    wait_for_success(platform, &submit(platform, "", "--gpus 8 --priority high"));
}

const FAILS_ONCE: &str = r#"
import os, pathlib
import engineersofai_platform as platform
file = pathlib.Path(os.path.expanduser(os.environ.get("FILE", "out/state.txt")))
start = int(file.read_text()) if file.exists() else 0
file.parent.mkdir(exist_ok=True)
with platform.training_run() as run:
    assert run.latest_checkpoint() == ((os.path.abspath(file), start) if start else None)
    print("starts at", start)
    for step in range(start, int(os.environ.get("STEPS", 12))):
        run.log_metrics({"loss": step})
        if step % 3 == 2:
            file.write_text(str(step + 1))
            run.log_checkpoint(file, step + 1)
            file.write_text("overwritten during the upload")
        assert start or step < 7
"#;

fn loss_steps(platform: &Platform, run: &str) -> Vec<i64> {
    let series = platform
        .http()
        .get(&format!("/v1/tracking/{run}/metrics?key=loss"));
    let points = series["points"].as_array().unwrap().iter();
    points
        .inspect(|point| assert_eq!(point["step"].as_f64(), point["value"].as_f64()))
        .map(|point| point["step"].as_i64().unwrap())
        .collect()
}

#[test]
fn retry_and_resume_from_continue_metric_series() {
    let platform = without_delays(Platform::start());
    let run = submit(&platform, FAILS_ONCE, "--retries 1");
    let tracked = wait_for_success(&platform, &run);
    assert!(log(&platform, &run).contains("starts at 6"));
    for command in [&["logs", &run][..], &["runs", "show", &run]] {
        assert!(
            platform
                .cli(command)
                .expect(0)
                .contains("resumed from step 6, saved ")
        );
    }
    assert_eq!(loss_steps(&platform, &run), Vec::from_iter(0..12));
    let steps = |tracked: &Value| {
        Value::from_iter(
            tracked["checkpoints"]
                .as_array()
                .unwrap()
                .iter()
                .map(|checkpoint| checkpoint["step"].clone()),
        )
    };
    assert_eq!(steps(&tracked), json!([12, 9]));

    let next = submit(
        &platform,
        FAILS_ONCE,
        &format!("--resume-from {run} --env STEPS=24 --keep-checkpoints 3"),
    );
    assert_eq!(
        steps(&wait_for_success(&platform, &next)),
        json!([24, 21, 18])
    );
    assert_eq!(loss_steps(&platform, &next), Vec::from_iter(12..24));

    let bare = submit(
        &platform,
        "import os; exit(os.environ['PLATFORM_ATTEMPT'] == '1')",
        "--retries 1",
    );
    wait_for_success(&platform, &bare);
    assert!(log(&platform, &bare).contains("no checkpoint: starting over"));
    platform.cli(&["tenants", "create", "other"]).expect(0);
    for (source, tenant, error) in [
        (&bare, "default", "has no complete checkpoint"),
        (&run, "other", "no such run in tenant other"),
    ] {
        let rejected = platform.cli(&["rerun", &run, "--resume-from", source, "--tenant", tenant]);
        assert!(
            rejected.code != 0 && rejected.stderr.contains(error),
            "{rejected:?}"
        );
    }
}

#[test]
fn container_restores_checkpoints_in_workdir_and_home() {
    let Some(platform) = start_with_docker().map(without_delays) else {
        return;
    };
    for file in ["out/state.txt", "~/state.txt"] {
        let run = submit(
            &platform,
            FAILS_ONCE,
            &format!("--retries 1 --image {IMAGE} --env FILE={file}"),
        );
        wait_for_success(&platform, &run);
        assert!(log(&platform, &run).contains("starts at 6"));
    }
}

#[test]
fn checkpoint_is_complete_only_when_every_rank_has_saved_its_part() {
    let platform = without_delays(Platform::start());
    let _second = SecondNode::join(&platform, "default", "1xA100-80G");
    let script = r#"
import os, pathlib, time
import engineersofai_platform as platform
rank, done = os.environ["RANK"], pathlib.Path(os.environ["DONE"])
with platform.training_run() as run:
    if run.latest_checkpoint():
        assert run.latest_checkpoint().path.endswith(f"shard-{rank}")
        assert [open(f"shard-{other}").read() for other in "01"] == ["2", "2"]
        exit()
    for step in (1, 2, 3)[: 3 - int(rank)]:
        pathlib.Path(f"shard-{rank}").write_text(str(step))
        run.log_checkpoint(f"shard-{rank}", step)
    (done / rank).touch()
    while len(os.listdir(done)) < 2:
        time.sleep(0.05)
    exit(1)
"#;
    let done = tempfile::tempdir().unwrap();
    let run = submit(
        &platform,
        script,
        &format!("--nodes 2 --retries 1 --env DONE={}", done.path().display()),
    );
    wait_for_success(&platform, &run);
    assert!(log(&platform, &run).contains("(the last checkpoint has 1 of 2 shards)"));
}

#[test]
fn checkpoint_dir_restores_last_complete_save() {
    let script = r#"
import os, pathlib, signal, sys, time
folder = pathlib.Path("ckpt")
if folder.exists():
    print("restored", *(f"{text[0]}x{len(text)}" for text in ((folder / name).read_text() for name in "ab")))
    exit()
def save(step):
    for name in "ab":
        (folder / name).write_text(str(step) * 9000)
folder.mkdir()
log = open(folder / "train.log", "w")
save(1)
while not os.path.exists(os.environ["GO"]):
    time.sleep(0.05)
if os.environ["CASE"] == "saves-at-the-stop":
    signal.signal(signal.SIGTERM, lambda *_: (save(2), sys.exit(0)))
elif os.environ["CASE"] == "between-files":
    (folder / "a").write_text("2" * 9000)
else:
    file = open(folder / "b", "w")
    print("2" * 100, file=file, flush=True)
    (folder / "a").write_text("2" * 9000)
print("ready")
time.sleep(1000)
"#;
    let platform = without_delays(Platform::start());
    let signals = tempfile::tempdir().unwrap();
    for (case, step) in [
        ("saves-at-the-stop", 2),
        ("between-files", 1),
        ("within-a-file", 1),
    ] {
        let go = signals.path().join(case);
        let run = submit(
            &platform,
            script,
            &format!(
                "--priority low --checkpoint-dir ./ckpt/ --env CASE={case} --env GO={}",
                go.display()
            ),
        );
        eventually("the first save is uploaded", || {
            platform.cli(&["runs", "show", &run, "--json"]).json()["tracked"]
                .get("checkpoints")
                .map(drop)
        });
        std::fs::write(go, "").unwrap();
        preempt_at(&platform, &run, "ready");
        wait_for_success(&platform, &run);
        let log = log(&platform, &run);
        assert!(
            log.contains(&format!("restored {step}x9000 {step}x9000")),
            "{case}: {log}"
        );
    }
}

#[test]
fn stalled_run_resumes_and_waste_report_matches_cost() {
    let platform = Platform::start();
    let script = r#"
import pathlib, time
import engineersofai_platform as platform
with platform.training_run() as run:
    if not run.latest_checkpoint():
        pathlib.Path("state").write_text("1")
        run.log_checkpoint("state", 1)
        for _ in range(3):
            print("works")
            time.sleep(0.5)
        time.sleep(1000)
"#;
    let run = submit(&platform, script, "--gpus 3 --stall-timeout 8s");
    wait_for_success(&platform, &run);
    assert_eq!(platform.run(&run)["attempts"][0]["end_kind"], "stalled");
    assert!(
        platform
            .cli(&["logs", &run, "--attempt", "1"])
            .expect(0)
            .contains("stalled: no output")
    );
    let bill = platform.cli(&["cost", "--json"]).json();
    let waste = platform.cli(&["cost", "--waste", "--json"]).json();
    for unit in ["gpu_us", "cost_micro"] {
        let part = |name: &str| waste["rows"][0][name][unit].as_u64().unwrap();
        assert!(
            part("useful") > 0 && part("stalled") > 0 && part("lost") > 0,
            "{waste:#}"
        );
        let sum: u64 = ["useful", "starting", "idle", "stalled", "lost"]
            .map(part)
            .iter()
            .sum();
        assert_eq!(sum, bill["rows"][0][unit]);
    }
}

/// A script that verifies the restored checkpoint, then keeps saving until it kills itself at a random source line.
const KILLS_ITSELF: &str = r#"
import os, pathlib, random, signal, sys, time
import engineersofai_platform as platform
folder, evidence = pathlib.Path("ckpt"), pathlib.Path(os.environ["EVIDENCE"])
def content(step, name):
    return f"{step:07}{name}" * 20_000
found = {file.name: file.read_text() for file in folder.glob("*")}
step = int(found.get("a", "")[:7] or 0)
is_whole = found == {name: content(step, name) for name in "abc" if step}
with open(evidence / "restores", "a") as file:
    print(step if is_whole else "partial", file=file)
if (evidence / "enough").exists():
    exit()
draw = random.Random(os.environ["SEED"] + os.environ["PLATFORM_ATTEMPT"])
run = platform.training_run() if os.environ["MODE"] == "sdk" else None
def save():
    global step
    step += 1
    for name in "abc":
        with open(folder / name, "w") as file:
            for half in (content(step, name)[:80_000], content(step, name)[80_000:]):
                file.write(half)
                file.flush()
    run.log_checkpoint(folder, step) if run else time.sleep(1.5)
def trace(*_):
    global lines
    lines -= 1
    if lines == 0:
        os.kill(os.getpid(), signal.SIGKILL)
    return trace
folder.mkdir(exist_ok=True)
save()
lines = draw.randint(1, 4000 if run else 70)
sys.settrace(trace)
while True:
    save()
"#;

/// Kills the script while it saves a checkpoint, and the agent and coordinator while they copy, upload or restore it.
#[test]
fn crashes_never_restore_partial_checkpoint() {
    let mut random = Random::seeded("checkpoint faults");
    let mut platform = without_delays(Platform::start());
    let runs = [
        ("sdk", ""),
        ("folder", "--checkpoint-dir ckpt --checkpoint-every 1s"),
    ]
    .map(|(mode, flags)| {
        let evidence = tempfile::tempdir().unwrap();
        let flags = format!(
            "--retries 100 {flags} --env MODE={mode} --env SEED={} --env EVIDENCE={}",
            random.next_u64(),
            evidence.path().display()
        );
        (submit(&platform, KILLS_ITSELF, &flags), evidence)
    });
    platform.kill();
    for action in [
        "persist a snapshot file",
        "send blob",
        "send journal",
        "ask for a blob",
        "persist a restored file",
    ] {
        for side in ["before", "after"] {
            let point = format!("{side} {action}#{}", random.between(1, 3));
            platform.set_environment(&[("PLATFORM_CRASH_AT", &point)]);
            platform.launch();
            eventually(&point, || platform.exit_status());
            platform.kill();
        }
    }
    platform.set_environment(&[]);
    platform.crash_and_restart();
    for (run, evidence) in runs {
        let restores = || {
            let text =
                std::fs::read_to_string(evidence.path().join("restores")).unwrap_or_default();
            let steps: Vec<u32> = text
                .lines()
                .map(|line| line.parse().expect("restored a partial checkpoint"))
                .collect();
            assert!(steps.is_sorted(), "{steps:?}");
            steps
        };
        eventually("the run has resumed three times", || {
            (restores().iter().filter(|step| **step > 0).count() >= 3).then_some(())
        });
        std::fs::write(evidence.path().join("enough"), "").unwrap();
        wait_for_success(&platform, &run);
        println!("{run} resumed from {:?}", restores());
    }
}

const LINKS_THE_LATEST: &str = r#"
import os, pathlib, time
import engineersofai_platform as platform
folder = pathlib.Path(os.environ["FOLDER"])
if os.environ["PLATFORM_ATTEMPT"] == "2":
    assert os.readlink(folder / "latest") == "step-4"
    assert (folder / "latest/model").read_text() == "weights"
    exit()
(folder / "step-4").mkdir(parents=True)
(folder / "step-4/model").write_text("weights")
(folder / "latest").symlink_to("step-4")
if folder.name == "logged":
    platform.training_run().log_checkpoint(folder, 4)
    exit(1)
with open(folder / "progress.csv", "w") as progress:
    while True:
        print("row", file=progress, flush=True)
        time.sleep(0.05)
"#;

#[test]
fn restores_checkpoint_folder_that_contains_a_symlink_and_an_open_log_file() {
    let platform = without_delays(Platform::start());
    for folder in ["logged", "../logged"] {
        wait_for_success(
            &platform,
            &submit(
                &platform,
                LINKS_THE_LATEST,
                &format!("--retries 1 --env FOLDER={folder}"),
            ),
        );
    }
    let run = submit(
        &platform,
        LINKS_THE_LATEST,
        "--priority low --checkpoint-dir out --env FOLDER=out",
    );
    eventually("a snapshot is uploaded", || {
        platform
            .cli(&["runs", "show", &run])
            .stdout
            .contains(": out (")
            .then_some(())
    });
    preempt_at(&platform, &run, "");
    wait_for_success(&platform, &run);
}

#[test]
fn resuming_from_the_checkpoint_of_another_run_does_not_overwrite_new_code() {
    let platform = Platform::start();
    let saves = r#"
import pathlib, engineersofai_platform as platform
pathlib.Path("state").write_text("saved")
platform.training_run().log_checkpoint(".", 1)
"#;
    let first = submit(&platform, saves, "");
    wait_for_success(&platform, &first);
    let second = submit(
        &platform,
        "print('new code reads', open('state').read())",
        &format!("--resume-from {first}"),
    );
    let tracked = wait_for_success(&platform, &second);
    assert!(log(&platform, &second).contains("new code reads saved"));
    assert!(
        !tracked["artifacts"].to_string().contains("state"),
        "{tracked}"
    );
}

#[test]
fn failure_after_a_restore_names_the_checkpoint_and_working_remedies() {
    let platform = without_delays(Platform::start());
    let script = r#"
import os, pathlib
import engineersofai_platform as platform
os.makedirs("saves")
pathlib.Path("saves/last.pt").write_text("weights")
with platform.training_run() as run:
    run.log_checkpoint("saves/last.pt")
assert os.environ["PLATFORM_ATTEMPT"] == "2"
"#;
    let run = submit(&platform, script, "--retries 1");
    platform.cli(&["runs", "wait", &run]).expect(1);
    let text = log(&platform, &run);
    assert!(
        text.contains(r#"restored checkpoint, including "saves/last.pt""#),
        "{text}"
    );

    for (old, new) in [
        ("log_checkpoint", "log_artifact"),
        (r#""saves")"#, r#""saves", exist_ok=True)"#),
    ] {
        let run = submit(&platform, &script.replace(old, new), "--retries 1");
        wait_for_success(&platform, &run);
        assert!(!log(&platform, &run).contains("already exists"));
    }
}
