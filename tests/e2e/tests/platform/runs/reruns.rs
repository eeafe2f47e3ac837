//! A run records where its code came from, and can be repeated after that code has changed.

use super::checkpoints::{log, submit, wait_for_success};
use platform_e2e::{Platform, finish};
use serde_json::{Value, json};
use std::process::Command;

const SCRIPT: &str =
    "import os, sys; print('first', os.environ['A'], os.environ['B'], *sys.argv[1:])";

#[test]
fn rerun_reuses_original_code_and_flags() {
    let platform = Platform::start();
    let folder = platform.code("project", &[("train.py", SCRIPT)]);
    let git = |args: &str| {
        finish(
            Command::new("git")
                .current_dir(&folder)
                .args(args.split(' ')),
        )
        .expect(0)
        .trim()
        .to_owned()
    };
    git("init --initial-branch=trunk");
    git("remote add origin https://ada:token@git.example/project.git");
    git(
        "-c user.name=ada -c user.email=ada@example.com -c commit.gpgsign=false commit --allow-empty -m first",
    );
    let run = submit(
        &platform,
        SCRIPT,
        "--gpus 2 --retries 2 --priority low --env A=1 --env B=2",
    );
    let revision = json!({"commit": git("rev-parse HEAD"), "branch": "trunk", "remote": "https://git.example/project.git", "dirty": true});
    assert_eq!(
        wait_for_success(&platform, &run)["provenance"]["git"],
        revision
    );

    // The SDK has its own code to detect the git revision of local runs, and must report the same revision.
    let sdk = concat!(env!("CARGO_MANIFEST_DIR"), "/../../sdk/python");
    let script = "import json; from engineersofai_platform._tracking import provenance; print(json.dumps(provenance.collect()['git']))";
    std::fs::write(folder.join("train.py"), script).unwrap();
    let by_sdk: Value = finish(
        Command::new("python3")
            .current_dir(&folder)
            .env("PYTHONPATH", sdk)
            .args(["-B", "train.py"]),
    )
    .json();
    assert_eq!(by_sdk, revision);

    let repeated = platform.cli_in(
        &folder,
        &[
            "rerun",
            &run,
            "--gpu-fraction=0.5",
            "--retries=0",
            "--env=B=3",
            "--",
            "--lr",
            "1",
        ],
    );
    assert!(
        repeated.expect(0).contains("first 1 3 --lr 1"),
        "{repeated:?}"
    );
    let spec = &platform.run("run-2")["spec"];
    assert_eq!(
        (
            &spec["gpu_share_milli"],
            &spec["priority_class"],
            &spec["launch"]["git"]
        ),
        (&json!(500), &json!("low"), &revision)
    );
    assert_eq!(spec["retries"].as_u64().unwrap_or(0), 0);

    let download = || platform.cli_in(platform.folder(), &["runs", "download-code", &run]);
    download().expect(0);
    assert_eq!(
        std::fs::read_to_string(platform.folder().join("run-1-code/train.py")).unwrap(),
        SCRIPT
    );
    assert!(download().stderr.contains("is not empty"));
}

#[test]
fn rerun_of_one_run_of_a_sweep_keeps_its_parameters() {
    let platform = Platform::start();
    let script = "import os; print(*(os.environ['PLATFORM_' + name] for name in ('SWEEP', 'ARRAY_INDEX', 'ARRAY_SIZE')))";
    submit(&platform, script, "--sweep lr=0.1,0.2");
    wait_for_success(&platform, "run-2");
    assert_eq!(
        platform.cli(&["rerun", "run-2", "--quiet"]).expect(0),
        log(&platform, "run-2")
    );
}
