//! Retry back-off, start deadlines and time limit warnings, with real processes.

use super::guardrails::assert_rejected;
use platform_e2e::Platform;
use platform_e2e::wait::eventually;
use serde_json::json;

/// A script that waits for the signal sent before the time limit, prints the signal's name and exits with 0.
pub const SAVES_WHEN_WARNED: &str = "\
import signal, sys
def save(number, _):
    print('warned by', signal.Signals(number).name, flush=True)
    sys.exit(0)
signal.signal(signal.SIGUSR2, save)
print('ready', flush=True)
while True:
    signal.pause()
";

#[test]
fn failed_run_waits_for_the_retry_delay_before_its_next_attempt() {
    let platform = Platform::start();
    platform
        .cli(&["policy", "set", "--retry-wait", "4s"])
        .expect(0);
    let marker = platform.folder().join("tried");
    let script = format!("test -e {0} || {{ touch {0}; exit 7; }}", marker.display());
    let run = platform.submit(
        "retried",
        &json!({
            "name": "retried",
            "command": ["sh", "-c", script],
            "retries": 3,
            "tags": {"team": "nlp"},
        }),
    );
    let explained = eventually("the first attempt fails and the run is held", || {
        let explained = platform.cli(&["runs", "explain", &run, "--json"]).json();
        (explained["tier"] == "held").then_some(explained)
    });
    let summary = explained["summary"].as_str().unwrap_or_default();
    assert!(
        summary.starts_with("held: retrying in ")
            && summary.ends_with(" s, attempt 2 of 4, because attempt 1 exited with 7"),
        "{summary}"
    );
    let ended = platform.wait_for_end(&run);
    assert_eq!(ended["state"], "succeeded", "{ended:#}");
    let attempts = ended["attempts"].as_array().expect("attempts");
    assert_eq!(attempts.len(), 2);
    assert_eq!(attempts[0]["end"], "exited with 7");
    assert_eq!(attempts[0]["end_kind"], "exited");
    let (failed, retried) = (
        attempts[0]["ended_us"]
            .as_u64()
            .expect("attempt has an end time"),
        attempts[1]["placed_us"]
            .as_u64()
            .expect("attempt has a placement time"),
    );
    assert!(retried - failed >= 4_000_000, "{ended:#}");
    let shown = platform.cli(&["runs", "show", &run]);
    assert!(shown.expect(0).contains("attempt 1  ended: exited with 7"));
}

#[test]
fn run_still_queued_at_its_start_deadline_is_cancelled() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    let holder = platform.submit(
        "holder",
        &json!({"name": "holder", "command": ["sleep", "1000"], "gpus": 1, "tags": {"team": "nlp"}}),
    );
    platform.wait_for(&holder, &["running"]);
    let late = platform.submit(
        "late",
        &json!({
            "name": "late",
            "command": ["true"],
            "gpus": 1,
            "tags": {"team": "nlp"},
            "start_deadline_ms": 1000,
        }),
    );
    let ended = platform.wait_for_end(&late);
    assert_eq!(ended["state"], "cancelled", "{ended:#}");
    assert_eq!(
        ended["detail"],
        "cancelled by its start deadline: it did not start within 1 s of its submission"
    );
    assert_eq!(platform.run(&holder)["state"], "running");
}

#[test]
fn run_receives_warning_signal_before_time_limit() {
    let platform = Platform::start();
    let folder = platform.code("warned", &[("train.py", SAVES_WHEN_WARNED)]);
    let run = platform.cli_in(
        &folder,
        &[
            "run",
            "--tag",
            "team=nlp",
            "--time-limit",
            "600s",
            "--warn-before",
            "597s:usr2",
            "train.py",
        ],
    );
    assert!(
        run.expect(0).contains("warned by SIGUSR2"),
        "{}\n{}",
        run.stdout,
        run.stderr
    );
    assert_rejected(
        &platform.cli_in(
            &folder,
            &[
                "run",
                "--tag",
                "team=nlp",
                "--warn-before",
                "5m",
                "train.py",
            ],
        ),
        2,
        &["no time limit", "--time-limit"],
    );
    assert_rejected(
        &platform.cli_in(
            &folder,
            &[
                "run",
                "--tag",
                "team=nlp",
                "--time-limit",
                "1h",
                "--warn-before",
                "5m:KILL",
                "train.py",
            ],
        ),
        2,
        &["SIGKILL", "SIGUSR1, SIGUSR2, SIGHUP, SIGINT"],
    );
}
