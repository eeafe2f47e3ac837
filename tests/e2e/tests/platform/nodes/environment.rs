//! The environment of a run: variables, packages, bytecode caching and system metrics.

use super::devices::{GpuFixture, board, driver, write_executable};
use platform_e2e::docker_daemon::path_with;
use platform_e2e::platform::finish;
use platform_e2e::{Options, Platform, eventually};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

/// Adds a version of the package `acme` to the index in the current folder.
const PUBLISH: &str = r#"
import os, sys, zipfile
version = sys.argv[1]
os.makedirs("acme", exist_ok=True)
name, info = f"acme-{version}-py3-none-any.whl", f"acme-{version}.dist-info/"
with zipfile.ZipFile("acme/" + name, "w") as wheel:
    wheel.writestr("acme/__init__.py", f"VERSION = {version}")
    wheel.writestr(info + "METADATA", f"Metadata-Version: 2.1\nName: acme\nVersion: {version}\n")
    wheel.writestr(info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
    wheel.writestr(info + "RECORD", "")
print(f"<a href='{name}'>{name}</a>", file=open("acme/index.html", "a"))
"#;

const IMPORT: &str = r#"
import sys
compiled = []
sys.addaudithook(lambda event, arguments: event == "compile" and compiled.append(str(arguments[1])))
import acme, engineersofai_platform
print("version", acme.VERSION, "compiled", [path for path in compiled if "/acme/" in path or "/sdk/" in path])
print("from", acme.__file__)
print("bytecode", __import__("os").path.realpath(acme.__cached__))
"#;

/// A script whose main process is idle and small. Its descendants share 200 MiB and use CPU in short-lived processes.
const TREE: &str = r#"
import os, time
if os.fork():
    os.wait()
shared = b"x" * (200 << 20)
for _ in range(3):
    if not os.fork():
        time.sleep(1000)
while True:
    if not os.fork():
        sum(range(1_000_000))
        os._exit(0)
    os.wait()
"#;

fn run(platform: &Platform, folder: &Path, arguments: &str) -> String {
    let line = format!("run --quiet --tag team=nlp {arguments}");
    platform
        .cli_in(folder, &line.split(' ').collect::<Vec<_>>())
        .expect(0)
        .to_owned()
}

fn variables(platform: &Platform, flags: &str) -> BTreeMap<String, String> {
    let folder = platform.code("variables", &[("show.sh", "env")]);
    let output = run(platform, &folder, &format!("{flags} -- sh show.sh"));
    let pairs = output.lines().filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

fn start_with(variables: &[(&str, &str)]) -> Platform {
    let mut platform = Platform::prepare(Options::default());
    platform.set_environment(variables);
    platform.launch();
    platform.wait_until_ready();
    platform
}

fn series(platform: &Platform, run: &str, name: &str) -> Vec<f64> {
    let path = format!("/v1/tracking/{run}/metrics?key=system/{name}");
    let reply = platform.http().send("GET", &path, None, b"").unwrap();
    let reply: Value = serde_json::from_str(&reply.text()).unwrap();
    let points = reply["points"].as_array().into_iter().flatten();
    points.filter_map(|point| point["value"].as_f64()).collect()
}

#[test]
fn run_environment_reflects_resources_and_extends_the_no_proxy_variable() {
    let platform = start_with(&[("NO_PROXY", ".corp.example"), ("no_proxy", "")]);
    let first = variables(&platform, "--gpus 4 --cpus 1");
    assert_eq!(first["PET_NPROC_PER_NODE"], "4");
    assert_eq!(first["OMP_NUM_THREADS"], "1");
    assert_eq!(first["PLATFORM_WORK_DIR"], first["PWD"]);
    let second = variables(
        &platform,
        "--cpus 1 --env OMP_NUM_THREADS=3 --env ALL_PROXY=http://proxy.example",
    );
    assert_eq!(second["MKL_NUM_THREADS"], "3");
    assert_ne!(second["PET_MASTER_PORT"], first["PET_MASTER_PORT"]);
    let exempt = format!(".corp.example,{}", platform.http().address.ip());
    assert_eq!([&second["NO_PROXY"], &second["no_proxy"]], [&exempt; 2]);
}

#[test]
fn gpus_are_selected_by_index_until_a_gpu_is_lost() {
    let rig = GpuFixture::start(driver(&[], &[board(1), board(2)]), None, &[], &[]);
    let both = variables(&rig.platform, "--gpus 2");
    assert_eq!(both["CUDA_VISIBLE_DEVICES"], "0,1");
    assert_eq!(both["CUDA_DEVICE_ORDER"], "PCI_BUS_ID");
    assert_eq!(both["PLATFORM_GPU_UUIDS"], "GPU-1,GPU-2");
    let mut lost = board(1);
    lost["is_lost"] = true.into();
    rig.set_devices(&[lost, board(2)]);
    eventually("the fault is reported", || {
        rig.platform
            .http()
            .get("/v1/nodes")
            .to_string()
            .contains("off-bus")
            .then_some(())
    });
    assert_eq!(
        variables(&rig.platform, "--gpus 1")["CUDA_VISIBLE_DEVICES"],
        "GPU-2"
    );
}

#[test]
fn all_gpus_of_a_node_with_mig_are_selected_by_uuid() {
    let mut sliced = board(1);
    sliced["slices"] = json!([{"uuid": "MIG-a", "profile": "1g.10gb", "memory_mib": 9_728}]);
    let rig = GpuFixture::start(driver(&[], &[sliced, board(2)]), None, &[], &[]);
    for (model, uuid) in [("T4-1g.10gb", "MIG-a"), ("T4-16G", "GPU-2")] {
        let found = variables(&rig.platform, &format!("--gpus 1 --gpu-model {model}"));
        assert_eq!(found["CUDA_VISIBLE_DEVICES"], uuid);
    }
}

fn check_bytecode_and_rerun(platform: &Platform) {
    let index = platform.code("index", &[("publish.py", PUBLISH)]);
    let publish = |version: &str| {
        finish(
            Command::new("python3")
                .args(["publish.py", version])
                .current_dir(&index),
        )
        .expect(0);
    };
    publish("1");
    let requirements = format!("--index-url file://{}\nacme\n", index.display());
    let folder = platform.code(
        "work",
        &[("train.py", IMPORT), ("requirements.txt", &requirements)],
    );
    run(platform, &folder, "train.py");
    let second = run(platform, &folder, "train.py");
    assert!(second.contains("version 1 compiled []"), "{second}");
    eventually("the versions are recorded", || {
        let shown = platform.cli(&["runs", "show", "run-2", "--json"]);
        shown.expect(0).contains("acme==1").then_some(())
    });

    publish("2");
    let rerun = || {
        platform
            .cli(&["rerun", "run-2", "--quiet"])
            .expect(0)
            .to_owned()
    };
    assert_eq!(rerun(), second, "the cached environment is reused");
    let module = second.lines().find_map(|line| line.strip_prefix("from "));
    let environment = Path::new(module.unwrap())
        .ancestors()
        .find(|folder| folder.join("complete").exists());
    std::fs::remove_dir_all(environment.unwrap()).unwrap();
    assert!(run(platform, &folder, "train.py").contains("version 2 "));
    assert!(rerun().contains("version 1 "));
}

/// Uses uv, which `scripts/test` puts on `PATH`.
#[test]
fn python_bytecode_is_cached_and_rerun_uses_the_same_package_versions() {
    check_bytecode_and_rerun(&Platform::start());
}

#[test]
fn without_uv_bytecode_is_still_cached_and_rerun_uses_the_same_package_versions() {
    let programs = tempfile::tempdir().unwrap();
    write_executable(programs.path(), "uv", "#!/bin/sh\nexit 1\n");
    check_bytecode_and_rerun(&start_with(&[("PATH", &path_with(programs.path()))]));
}

#[test]
fn each_user_has_a_separate_bytecode_cache() {
    if !platform_e2e::preconditions::has_landlock() && !platform_e2e::preconditions::can_mount() {
        return platform_e2e::skip("no Landlock");
    }
    let platform = Platform::start();
    let folder = platform.code(
        "work",
        &[
            ("train.py", IMPORT),
            ("requirements.txt", "./acme/acme-1-py3-none-any.whl"),
        ],
    );
    finish(
        Command::new("python3")
            .args(["-c", PUBLISH, "1"])
            .current_dir(&folder),
    )
    .expect(0);
    let run_as = |user: &str, command: &[&str]| {
        let token = platform
            .cli(&[
                "tokens", "create", "--user", user, "--tenant", "default", "--json",
            ])
            .json();
        let mut run = platform.command(&["run", "--quiet", "--tag", "team=nlp"]);
        run.args(command)
            .current_dir(&folder)
            .env("PLATFORM_URL", platform.url());
        finish(run.env("PLATFORM_TOKEN", token["secret"].as_str().unwrap()))
    };
    run_as("ana", &["train.py"]).expect(0);
    let second = run_as("ana", &["train.py"]);
    assert!(second.expect(0).contains("compiled []"), "{second:?}");
    let bytecode = second
        .expect(0)
        .lines()
        .find_map(|line| line.strip_prefix("bytecode "));
    run_as("ben", &["--", "rm", "-f", bytecode.unwrap()]).expect(1);
}

#[test]
fn system_metrics_cover_the_process_tree_without_the_sdk() {
    let platform = start_with(&[("PLATFORM_SYSTEM_METRICS", "1")]);
    let folder = platform.code("work", &[("tree.py", TREE)]);
    run(&platform, &folder, "--detach --gpus 0 tree.py");
    let memory = eventually("the children's memory is sampled repeatedly", || {
        let memory = series(&platform, "run-1", "memory_mib");
        (memory.iter().filter(|mib| **mib > 150.0).count() >= 3).then_some(memory)
    });
    assert!(memory.last() < Some(&400.0), "{memory:?}");
    eventually("the children's CPU time is counted", || {
        (series(&platform, "run-1", "cpu_percent").last() > Some(&0.0)).then_some(())
    });
}

#[test]
fn agent_samples_system_metrics_at_interval_set_by_script() {
    let off = [("PLATFORM_SYSTEM_METRICS", "off".to_owned())];
    let rig = GpuFixture::start(driver(&[], &[board(1)]), None, &[], &off);
    let script = "import time, engineersofai_platform as platform\n\
                  with platform.training_run(system_metrics_seconds=1): time.sleep(1000)";
    let folder = rig.platform.code("work", &[("train.py", script)]);
    run(&rig.platform, &folder, "--detach --gpus 0 -- sleep 1000");
    // The script's `system_metrics_seconds` overrides `PLATFORM_SYSTEM_METRICS=off`, as it does outside the platform.
    run(&rig.platform, &folder, "--detach --gpus 1 train.py");
    eventually("the GPU has the SDK's metric name", || {
        series(&rig.platform, "run-2", "gpu0_utilization_percent")
            .contains(&97.0)
            .then_some(())
    });
    assert!(series(&rig.platform, "run-1", "memory_mib").is_empty());
}
