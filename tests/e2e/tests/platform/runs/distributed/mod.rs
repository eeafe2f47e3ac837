//! Distributed training with real PyTorch: launchers, resuming after faults, stacks and the first failure.
//!
//! GPUs are simulated, so workers use gloo. All runs share the environment of `scripts/test-sdk --system`.

use crate::nodes::docker::{IMAGE, start_with_docker};
use platform_e2e::{Cluster, Postgres, eventually, finish, skip};
use serde_json::Value;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

const GPUS: &str = "2xA100-80G";
/// Poll rarely, because each poll starts processes that compete with the training workers for CPU.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

fn root() -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    root.canonicalize().unwrap()
}

/// Returns the requirement line for the PyTorch from `scripts/install-torch`, or `None` to skip the test.
pub fn require_torch() -> Option<String> {
    let requirement = fs::read_to_string(root().join("target/torch/requirements.txt"));
    if requirement.is_err() {
        skip("no PyTorch; run scripts/install-torch");
    }
    requirement.ok()
}

/// Installs the shared Python environment and returns its folder, or `None` to skip the test.
pub fn torch_environment() -> Option<PathBuf> {
    static PREPARED: std::sync::Once = std::sync::Once::new();
    require_torch()?;
    PREPARED.call_once(|| {
        finish(Command::new(root().join("scripts/test-sdk")).arg("--prepare")).expect(0);
    });
    Some(root().join("target/sdk/system"))
}

/// Starts two nodes with two GPUs each, and creates a project from the scripts in `distributed/`.
fn start(coordinators: usize, database: Option<String>) -> Option<Cluster> {
    let python = torch_environment()?;
    let mut cluster = Cluster::start_on(coordinators, database);
    cluster.use_python(&python);
    cluster.join_node("node-1", GPUS);
    cluster.join_node("node-2", GPUS);
    cli(&cluster, "policy set --min-runtime 1ms");
    skip_run_ids(&cluster);
    let scripts = root().join("tests/e2e/tests/platform/runs/distributed");
    copy_project(&cluster, &scripts);
    Some(cluster)
}

/// Skips run ids so that parallel tests get different ids, and thus different PyTorch rendezvous ports.
fn skip_run_ids(cluster: &Cluster) {
    const MAX_RUNS_PER_TEST: u32 = 4;
    static STARTED: AtomicU32 = AtomicU32::new(0);

    // nextest runs each test in a process, and `cargo test` in a thread.
    let slot = match std::env::var("NEXTEST_TEST_GLOBAL_SLOT") {
        Ok(slot) => slot.parse().unwrap(),
        Err(_) => STARTED.fetch_add(1, Ordering::Relaxed),
    };
    let count = (slot + 1) * MAX_RUNS_PER_TEST;
    cli(
        cluster,
        &format!("run --tag team=nlp --array 1-{count} -- true"),
    );
}

fn copy_project(cluster: &Cluster, folder: &Path) {
    let files = fs::read_dir(folder).unwrap().map(Result::unwrap);
    for file in files.filter(|file| file.path().is_file()) {
        fs::copy(file.path(), cluster.work_folder().join(file.file_name())).unwrap();
    }
}

#[track_caller]
fn cli(cluster: &Cluster, line: &str) -> String {
    let arguments: Vec<&str> = line.split(' ').collect();
    cluster.cli(&arguments).expect(0).to_owned()
}

/// Submits a run on two nodes.
fn submit(cluster: &Cluster, line: &str) -> String {
    let common = "--detach --json --tag team=nlp --no-requirements --priority low --nodes 2";
    let mut arguments = vec!["run"];
    arguments.extend(common.split(' ').chain(line.split(' ')));
    let submitted = cluster.cli(&arguments).json();
    submitted["run"]["id"].as_str().unwrap().to_owned()
}

fn show(cluster: &Cluster, run: &str) -> Value {
    cluster.cli(&["runs", "show", run, "--json"]).json()
}

/// Returns the output of both nodes in the latest attempt.
fn log(cluster: &Cluster, run: &str) -> String {
    let node_log = |member| cluster.cli(&["logs", run, "--member", member]).stdout;
    node_log("0") + &node_log("1")
}

/// Waits until the run's log contains all of the texts, and returns the log.
#[track_caller]
fn wait_for_log(cluster: &Cluster, run: &str, texts: &[&str]) -> String {
    eventually(&format!("{run} prints {texts:?}"), || {
        std::thread::sleep(POLL_INTERVAL);
        let state = crate::cluster::replication::state(cluster, run)?;
        let log = log(cluster, run);
        assert_ne!(state, "failed", "{log}");
        texts.iter().all(|text| log.contains(text)).then_some(log)
    })
}

#[track_caller]
fn wait_for_end(cluster: &Cluster, run: &str, expected: &str) {
    let state = eventually(&format!("{run} ends"), || {
        std::thread::sleep(POLL_INTERVAL);
        let state = crate::cluster::replication::state(cluster, run)?;
        matches!(&*state, "succeeded" | "failed").then_some(state)
    });
    assert_eq!(state, expected, "{}", log(cluster, run));
}

/// Preempts a run once its script is waiting in the `pauses.until_stopped` helper.
fn preempt(cluster: &Cluster, run: &str) {
    wait_for_log(cluster, run, &["waiting for the stop"]);
    // Submit from another folder, so that the project's platform.toml does not apply.
    fs::create_dir(cluster.folder().join("urgent")).unwrap();
    cli(
        cluster,
        "run -C ../urgent --tag team=nlp --nodes 2 --gpus 2 -- true",
    );
}

#[test]
fn ddp_ends_with_equal_weights_after_preemption_failover_and_node_loss() {
    let Some(postgres) = Postgres::shared() else {
        return;
    };
    let Some(mut cluster) = start(3, Some(postgres.database())) else {
        return;
    };
    copy_project(&cluster, &root().join("examples/ddp"));
    let weights = |cluster: &Cluster, run: &str| {
        let label = "SHA-256 of the weights: ";
        wait_for_end(cluster, run, "succeeded");
        let log = wait_for_log(cluster, run, &[label]);
        log.split_once(label).unwrap().1[..64].to_owned()
    };
    let undisturbed = submit(&cluster, "train.py --steps 40 --save-every 10");
    let expected = weights(&cluster, &undisturbed);

    let run = submit(&cluster, "disturbed.py --steps 40 --save-every 10");
    preempt(&cluster, &run);
    let second_attempt = [
        "resumed from step 15",
        "4 workers start at step 15",
        "waiting for the node's loss",
    ];
    wait_for_log(&cluster, &run, &second_attempt);
    eventually("step 20 is uploaded", || {
        (show(&cluster, &run)["tracked"]["checkpoints"][0]["step"] == 20).then_some(())
    });
    cluster.join_node("node-3", GPUS);

    let leader = cluster.leader();
    cluster.kill(leader);
    assert_ne!(cluster.leader(), leader);

    // Kill the node of rank 0, which has the only local copy of the checkpoint.
    let node = cli(&cluster, &format!("exec {run} -- printenv PLATFORM_NODE"));
    cluster.lose_node(node.trim());

    assert_eq!(weights(&cluster, &run), expected);
    wait_for_log(
        &cluster,
        &run,
        &["resumed from step 20", "4 workers start at step 20"],
    );
    let tracked = &show(&cluster, &run)["tracked"];
    assert_eq!(
        tracked["resumes"].as_array().unwrap().len(),
        2,
        "{tracked:#}"
    );
    assert!(tracked["first_failure"].is_null(), "{tracked:#}");
}

/// Checks that a preempted run resumes at step 6. No periodic checkpoint falls there, so it saved on preemption.
fn resumes_at_step_6(line: &str) {
    let Some(cluster) = start(1, None) else {
        return;
    };
    let run = submit(&cluster, line);
    preempt(&cluster, &run);
    wait_for_end(&cluster, &run, "succeeded");
    let log = wait_for_log(
        &cluster,
        &run,
        &["rank 0 ends at step 12", "rank 1 ends at step 12"],
    );
    for text in [
        "resumed from step 6",
        "rank 0 starts at step 6",
        "rank 1 starts at step 6",
    ] {
        assert!(log.contains(text), "{text}: {log}");
    }
    assert!(!log.contains("autolog skipped some values"), "{log}");
}

#[test]
fn lightning_checkpoints_on_preemption_and_resumes() {
    resumes_at_step_6("--gpus 1 with_lightning.py");
}

#[test]
fn transformers_trainer_checkpoints_on_preemption_and_resumes() {
    resumes_at_step_6("--gpus 1 --launcher accelerate with_trainer.py");
}

#[test]
fn stack_dump_covers_every_rank_and_run_summary_shows_the_first_failure() {
    let Some(cluster) = start(1, None) else {
        return;
    };
    let run = submit(&cluster, "--gpus 2 --launcher torchrun failing.py");
    let ready = [
        "0 of 4 ready",
        "1 of 4 ready",
        "2 of 4 ready",
        "3 of 4 ready",
    ];
    wait_for_log(&cluster, &run, &ready);
    let stacks = cli(&cluster, &format!("runs stacks {run}"));
    assert_eq!(stacks.matches("in wait_for_peers").count(), 3, "{stacks}");
    assert_eq!(stacks.matches("in load_batch").count(), 1, "{stacks}");
    assert!(stacks.contains("rank 3"), "{stacks}");

    cluster.cli(&["exec", &run, "--member", "1", "--", "touch", "fail"]);
    wait_for_end(&cluster, &run, "failed");
    let failure = eventually("the cause is recorded", || {
        let failure = show(&cluster, &run)["tracked"]["first_failure"].take();
        (failure.is_object() && failure["secondary"] != true).then_some(failure)
    });
    assert_eq!(failure["rank"], 3, "{failure:#}");
    let summary = cli(&cluster, &format!("runs show {run}"));
    assert!(summary.contains("ValueError: corrupt batch"), "{summary}");
}

#[test]
fn stack_dump_works_for_a_run_in_a_container() {
    let Some(platform) = start_with_docker() else {
        return;
    };
    let script = "import time\ndef hang():\n    print('hanging')\n    time.sleep(1000)\nhang()\n";
    let folder = platform.code("project", &[("train.py", script)]);
    let arguments = ["run", "--detach", "--tag", "team=nlp", "--image", IMAGE];
    platform.cli_in(&folder, &arguments).expect(0);
    eventually("the script hangs", || {
        platform
            .cli(&["logs", "run-1"])
            .stdout
            .contains("hanging")
            .then_some(())
    });
    let stacks = platform.cli(&["runs", "stacks", "run-1"]);
    // Stop the run, or its container would outlive the test.
    platform.cli(&["stop", "run-1", "--yes"]).expect(0);
    platform.wait_for_end("run-1");
    assert!(stacks.expect(0).contains("in hang"), "{stacks:?}");
}

#[test]
fn launchers_start_one_worker_per_gpu() {
    let Some(cluster) = start(1, None) else {
        return;
    };
    // A stub of DeepSpeed is enough, because the launcher only checks that it is installed.
    let stubs = cluster.work_folder().join("stubs");
    fs::create_dir(&stubs).unwrap();
    fs::write(stubs.join("deepspeed.py"), "").unwrap();
    let config = "distributed_type: 'NO'\nnum_processes: 1\nmixed_precision: bf16\n";
    fs::write(cluster.work_folder().join("accelerate_config.yaml"), config).unwrap();
    for (launcher, last_worker) in [
        ("accelerate", "rank 3 of 4: bf16 --log x"),
        ("deepspeed", "rank 3 of 4: None --local_rank=1 --log x"),
    ] {
        let line =
            format!("--gpus 2 --env PYTHONPATH=stubs --launcher {launcher} worker.py --log x");
        let run = submit(&cluster, &line);
        wait_for_end(&cluster, &run, "succeeded");
        wait_for_log(
            &cluster,
            &run,
            &["rank 0 of 4", "rank 1 of 4", "rank 2 of 4", last_worker],
        );
    }
    let bare = cli(
        &cluster,
        "run --tag team=nlp --gpus 2 -- torchrun worker.py",
    );
    assert!(bare.contains("rank 1 of 2"), "{bare}");
}
