//! Delivery of secrets to scripts, and per-tenant exceptions to container restrictions.

use crate::nodes::docker::{IMAGE, start_with_docker};
use platform_e2e::platform::finish;
use platform_e2e::{Platform, eventually};
use std::fs::{self, File};
use std::process::Command;

const VALUE: &str = "hf_5ecret-of-nlp";
/// Prints the secret reversed, so that the value itself does not end up in the log.
const SCRIPT: &str = "import engineersofai_platform as platform\n\
                      print('read', platform.secret('HF_TOKEN')[::-1])\n";

pub fn set_secret_from_stdin(platform: &Platform, name: &str) {
    let path = platform.folder().join("value");
    fs::write(&path, format!("{VALUE}\n")).expect("failed to write the file");
    let mut set = platform.command(&["secrets", "set", name]);
    let output = set
        .stdin(File::open(&path).expect("failed to open the file"))
        .output();
    let output = String::from_utf8(output.expect("failed to spawn the process").stdout)
        .expect("output should be UTF-8");
    assert!(output.contains("--secret HF_TOKEN"), "{output}");
    fs::remove_file(path).expect("failed to remove the file");
}

#[test]
fn secret_reaches_requesting_script_and_does_not_leak() {
    let mut platform = Platform::start();
    let folder = platform.code("secretive", &[("train.py", SCRIPT)]);
    let run = |platform: &Platform| {
        let args = ["run", "--tag", "team=nlp", "--secret", "HF_TOKEN"];
        platform.cli_in(&folder, &[&args[..], &["train.py"]].concat())
    };
    let rejected = run(&platform);
    let output = &rejected.stderr;
    assert!(
        rejected.code != 0 && output.contains("platform secrets set"),
        "{output}"
    );

    set_secret_from_stdin(&platform, "HF_TOKEN");
    let backwards: String = VALUE.chars().rev().collect();
    let read = format!("read {backwards}");
    assert!(run(&platform).expect(0).contains(&read));
    let data = platform.home().join("data");
    let found = finish(
        Command::new("grep")
            .args(["-rl", "-D", "skip", VALUE])
            .arg(&data),
    );
    assert_eq!(
        found.stdout, "",
        "the secret was stored in plain text: {found:?}"
    );
    for output in [
        platform.cli(&["secrets", "list", "--json"]),
        platform.cli(&["audit", "list", "--json"]),
        platform.cli(&["runs", "list", "--json"]),
    ] {
        assert!(output.expect(0).contains("HF_TOKEN") && !output.stdout.contains(VALUE));
    }

    platform.crash_and_restart();
    assert!(run(&platform).expect(0).contains(&read), "after a restart");
    platform.cli(&["secrets", "remove", "HF_TOKEN"]).expect(0);
    assert_ne!(run(&platform).code, 0);
}

/// Prints half of the secret, waits for the file `go`, prints the rest, and fails with the secret in its traceback.
const CARELESS_SCRIPT: &str = r#"
import os, time
import engineersofai_platform as platform

token = platform.secret("HF_TOKEN")
with platform.training_run(name="careless"):
    print(f"first {token}\nsecond {token[:9]}", end="", flush=True)
    while not os.path.exists("go"):
        time.sleep(0.05)
    print(token[9:], flush=True)
    raise ValueError(f"rejected {token}")
"#;

fn assert_printed_secret_is_masked(mut platform: Platform, flags: &[&str]) {
    set_secret_from_stdin(&platform, "HF_TOKEN");
    let folder = platform.code("careless", &[("train.py", CARELESS_SCRIPT)]);
    let run = [
        "run", "--detach", "--tag", "team=nlp", "--secret", "HF_TOKEN",
    ];
    platform
        .cli_in(&folder, &[&run, flags, &["train.py"]].concat())
        .expect(0);
    let mask = "*".repeat(VALUE.len());
    let wait_for_log = |platform: &Platform, text: String| {
        eventually(&text, || {
            let log = platform.cli(&["logs", "run-1"]).stdout;
            assert!(!log.contains("hf_"), "{log}");
            log.contains(&text).then_some(())
        });
    };
    wait_for_log(&platform, format!("first {mask}\n"));
    platform.crash_and_restart();
    wait_for_log(&platform, format!("first {mask}\n"));
    let data = platform.home().join("data");
    let attempt = data.join("agent/attempts/run-1-1-0");
    fs::write(attempt.join("work/go"), "").unwrap();
    eventually("the log is stored", || (!attempt.exists()).then_some(()));
    wait_for_log(&platform, format!("first {mask}\nsecond {mask}\n"));
    let tracked = platform.http().get("/v1/tracking/run-1").to_string();
    assert!(
        tracked.contains(&format!("ValueError: rejected {mask}")),
        "{tracked}"
    );
    let found = finish(
        Command::new("grep")
            .args(["-rl", "-D", "skip", VALUE])
            .arg(data.join("coordinator")),
    );
    assert_eq!(found.stdout, "", "the secret left the node");
}

#[test]
fn secret_that_a_process_prints_is_masked_across_an_agent_restart() {
    assert_printed_secret_is_masked(Platform::start(), &[]);
}

#[test]
fn secret_that_a_container_prints_is_masked_across_an_agent_restart() {
    if let Some(platform) = start_with_docker() {
        assert_printed_secret_is_masked(platform, &["--image", IMAGE]);
    }
}

#[test]
fn permission_for_writable_container_filesystem_needs_a_reason_and_can_be_revoked() {
    let Some(platform) = start_with_docker() else {
        return;
    };
    let args = ["run", "--tag", "team=nlp", "--image", IMAGE, "--", "touch"];
    let run = || platform.cli(&[&args[..], &["/opened"]].concat());
    assert_ne!(run().code, 0, "the image is read-only");
    let reason = ["--reason", "the simulator writes beside its own program"];
    let allow = ["tenants", "allow", "default", "writable-root"];
    assert_ne!(
        platform
            .cli(&[&allow[..], &["--reason", "so"]].concat())
            .code,
        0
    );
    let allowed = platform.cli(&[&allow[..], &reason].concat());
    assert!(allowed.expect(0).contains(reason[1]), "{allowed:?}");
    run().expect(0);
    let disallow = ["tenants", "disallow", "default", "writable-root"];
    platform.cli(&disallow).expect(0);
    assert_ne!(run().code, 0);
}
