//! `platform run --dev` runs locally without a server, in the same environment as on a node.

use platform_e2e::{Options, Platform};
use std::collections::BTreeMap;

const SHOW: &str = r#"
import json, os
names = ["RANK", "WORLD_SIZE", "MASTER_ADDR", "MASTER_PORT", "PYTHONUNBUFFERED", "CUDA_VISIBLE_DEVICES", "MINE"]
print(json.dumps({k: v for k, v in os.environ.items() if k.startswith("PLATFORM_") or k in names}))
import engineersofai_platform
"#;

/// Uses `--gpus 0`, because the test machine has no GPUs for the dev run.
#[test]
fn local_dev_run_has_the_same_environment_variables_as_a_submitted_run() {
    let platform = Platform::start();
    let folder = platform.code("work", &[("show.py", SHOW)]);
    let variables = |extra_args: &[&str]| -> BTreeMap<String, String> {
        let flags = [
            "run", "--tag", "team=nlp", "--name", "same", "--model", "bert", "--env", "MINE=yes",
            "--gpus", "0",
        ];
        let run = platform.cli_in(&folder, &[&flags, extra_args, &["show.py"]].concat());
        let line = run
            .expect(0)
            .lines()
            .find(|line| line.starts_with('{'))
            .unwrap_or_else(|| panic!("{run:?}"));
        serde_json::from_str(line).unwrap()
    };
    let remote = variables(&[]);
    let local = variables(&["--dev"]);
    let sender = "PLATFORM_SENDER".to_owned();
    let mut names: Vec<&String> = remote.keys().filter(|name| **name != sender).collect();
    // Ignore the local connection settings and the test harness's binary path.
    let ignored = [
        "PLATFORM_HOME",
        "PLATFORM_URL",
        "PLATFORM_TOKEN",
        "PLATFORM_BINARY",
    ];
    names.retain(|name| !ignored.contains(&name.as_str()));
    let dev: Vec<&String> = local
        .keys()
        .filter(|name| !ignored.contains(&name.as_str()))
        .collect();
    assert_eq!(dev, names);
    assert!(!local.contains_key(&sender) && remote[&sender] == "agent");
    for name in [
        "PLATFORM_RUN_NAME",
        "PLATFORM_TAGS",
        "PLATFORM_ATTEMPT",
        "PLATFORM_MODEL",
        "MINE",
        "PYTHONUNBUFFERED",
    ] {
        assert_eq!(local[name], remote[name], "{name}");
    }
    assert!(local["PLATFORM_RUN_ID"].starts_with("dev-"), "{local:?}");
    assert_eq!(remote["PLATFORM_RUN_ID"], "run-1");
}

#[test]
fn local_dev_run_gets_its_gpu_memory_cap_even_without_a_gpu() {
    let platform = Platform::prepare(Options::default());
    let folder = platform.code("work", &[("show.py", SHOW)]);
    let cap = |flags: &[&str]| {
        let all = [&["run", "--dev", "--tag", "team=nlp"], flags, &["show.py"]].concat();
        let run = platform.cli_in(&folder, &all);
        let line = run.expect(0).lines().find(|line| line.starts_with('{'));
        let variables: BTreeMap<String, String> = serde_json::from_str(line.unwrap()).unwrap();
        variables.get("PLATFORM_GPU_MEMORY_MIB").cloned()
    };
    let requested = cap(&["--gpus", "1", "--gpu-memory", "2G"]);
    assert_eq!(requested.as_deref(), Some("2048"));
    assert_eq!(cap(&["--gpus", "1"]), None);
}

#[test]
fn dev_run_works_offline_and_propagates_exit_code() {
    let platform = Platform::prepare(Options::default());
    let script = r#"
import engineersofai_platform as platform
with platform.training_run() as run:
    run.log_metrics({"loss": 1.0})
raise SystemExit(7)
"#;
    let folder = platform.code("work", &[("train.py", script)]);
    let run = platform.cli_in(&folder, &["run", "--dev", "--tag", "team=nlp", "train.py"]);
    assert_eq!(run.code, 7, "{run:?}");
    let run = platform.cli_in(
        &folder,
        &[
            "run",
            "--dev",
            "--tag",
            "team=nlp",
            "--",
            "sh",
            "-c",
            "kill -9 $$",
        ],
    );
    assert_eq!(run.code, 137, "{run:?}");
}
