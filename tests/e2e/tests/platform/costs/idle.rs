//! The idle GPU policy with simulated utilization: cost warnings, exemptions that users request, and graceful stops.

use platform_e2e::Platform;
use platform_e2e::platform::Options;
use platform_e2e::wait::eventually;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;
use std::process::Stdio;

/// Starts a platform with two GPUs. Also returns the file that controls their simulated utilization.
fn start() -> (Platform, PathBuf) {
    let platform = Platform::start_with(Options {
        devices: vec!["2xA100-80G".to_owned()],
        arguments: vec![
            "--simulated-readings".to_owned(),
            "../readings.json".to_owned(),
        ],
        ..Options::default()
    });
    // The relative path above is resolved from a subfolder of the test's folder.
    let readings = platform.folder().join("readings.json");
    (platform, readings)
}

fn idle_run(platform: &Platform, name: &str, script: &str) -> String {
    let run = platform.submit(
        name,
        &json!({
            "name": name,
            "command": ["sh", "-c", script],
            "gpus": 1,
            "tags": {"team": "nlp"},
        }),
    );
    platform.wait_for(&run, &["running"]);
    run
}

fn wait_for_warning(platform: &Platform, run: &str) -> Value {
    eventually("the run is warned", || {
        let run = platform.run(run);
        run["idle"]["warned_us"].is_u64().then_some(run)
    })
}

#[test]
fn idle_run_is_warned_then_stopped_unless_user_exempts_it() {
    let (platform, readings) = start();
    // Set a price at which a few seconds cost at least a cent.
    platform
        .cli(&[
            "policy",
            "set",
            "--price",
            "A100-80G=9000",
            "--idle-warn-after",
            "1s",
            "--idle-stop-after",
            "12s",
            "--longest-justification",
            "1h",
        ])
        .expect(0);
    let saved = platform.folder().join("saved");
    let save_on_term = format!(
        "trap 'touch {}; exit 9' TERM; while :; do sleep 0.1; done",
        saved.display()
    );
    let forgotten = idle_run(&platform, "forgotten", &save_on_term);
    let demo = idle_run(&platform, "shown", "sleep 1000");
    let following = platform
        .command(&["logs", "-f", &forgotten])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("failed to spawn the process");

    // A run without GPU utilization samples does not count as idle.
    assert_eq!(platform.run(&demo)["idle"], Value::Null);
    fs::write(
        &readings,
        r#"{"*": {"used_percent": 0, "memory_used_mib": 450}}"#,
    )
    .expect("failed to write the file");
    let warning = wait_for_warning(&platform, &demo);
    let detail = warning["detail"].as_str().unwrap_or_default();
    assert!(
        detail.starts_with("GPUs idle since ")
            && detail.contains(" USD so far; will be stopped at "),
        "{detail}"
    );
    assert!(warning["idle"]["cost_micro"].as_u64().unwrap_or(0) > 0);

    let justified = platform
        .cli(&[
            "runs",
            "justify",
            &demo,
            "--reason",
            "a customer looks at it",
            "--json",
        ])
        .json();
    let justification = &justified["justification"];
    assert_eq!(justification["reason"], "a customer looks at it");
    assert!(
        justification["by"]
            .as_str()
            .unwrap_or_default()
            .starts_with("user:")
    );
    let explained = platform.cli(&["runs", "explain", &demo]);
    assert!(
        explained.expect(0).contains(": a customer looks at it"),
        "{}",
        explained.expect(0)
    );
    let rejected = platform
        .cli(&[
            "runs", "justify", &demo, "--reason", "for ever", "--for", "2h", "--json",
        ])
        .error(5);
    assert!(rejected.to_string().contains("up to 60 min"), "{rejected}");

    let ended = platform.wait_for_end(&forgotten);
    assert_eq!(ended["state"], "cancelled", "{ended:#}");
    let detail = ended["detail"].as_str().unwrap_or_default();
    assert!(
        detail.starts_with("cancelled by the policy of idle devices: its devices idled for ")
            && detail.contains(", which cost "),
        "{detail}"
    );
    assert!(
        saved.exists(),
        "the run should get SIGTERM and a grace period"
    );
    assert_eq!(
        ended["attempts"].as_array().map(Vec::len),
        Some(1),
        "the run should not be requeued"
    );

    // The warning and the stop each appear once in the run's log, both live and afterwards.
    let followed = following
        .wait_with_output()
        .expect("failed to wait for the process");
    let followed = String::from_utf8_lossy(&followed.stdout).into_owned();
    let notices = followed
        .lines()
        .filter(|line| line.starts_with("[platform: "));
    let notices: Vec<&str> = notices.collect();
    let [warning, stop] = notices.as_slice() else {
        panic!("expected one warning and one stop notice: {followed}");
    };
    assert!(
        warning.starts_with(&format!(
            "[platform: the GPUs of {forgotten} have been idle since "
        )) && warning.contains(" USD so far; the run will be stopped at ")
            && warning.ends_with(&format!("platform runs justify {forgotten} --reason TEXT]")),
        "{warning}"
    );
    assert!(
        stop.starts_with(&format!(
            "[platform: {forgotten} is stopped: its devices idled for "
        )),
        "{stop}"
    );
    assert_eq!(platform.cli(&["logs", &forgotten]).expect(0), followed);

    let listed = platform.cli(&["runs", "list"]);
    assert!(
        listed.expect(0).contains(", idle: "),
        "{}",
        listed.expect(0)
    );
    assert_eq!(
        platform.run(&demo)["state"],
        "running",
        "a justified run should keep running"
    );
    // A GPU with half of its memory in use is not idle, regardless of utilization.
    fs::write(
        &readings,
        r#"{"*": {"used_percent": 0, "memory_used_mib": 41000}}"#,
    )
    .expect("failed to write the file");
    eventually("the run is in use again", || {
        (platform.run(&demo)["idle"] == Value::Null).then_some(())
    });
}
