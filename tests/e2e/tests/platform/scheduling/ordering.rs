//! End-to-end tests of queue ordering within a tenant.

use crate::runs::guardrails::assert_rejected;
use platform_e2e::Platform;
use serde_json::{Value, json};

fn sleep_spec(name: &str, seconds: &str) -> Value {
    json!({
        "name": name,
        "command": ["sleep", seconds],
        "gpus": 1,
        "tags": {"team": "nlp"},
    })
}

/// Starts a one-GPU platform and completes three runs each named `long` and `short`. Also returns the ID of a run that
/// now occupies the GPU.
fn start_with_history() -> (Platform, String) {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    for (name, seconds) in [("long", "1"), ("short", "0")] {
        for number in 0..3 {
            let run = platform.submit(&format!("{name}-{number}"), &sleep_spec(name, seconds));
            let ended = platform.wait_for_end(&run);
            assert_eq!(ended["state"], "succeeded", "{ended:#}");
        }
    }
    let holder = platform.submit("holder", &sleep_spec("holder", "1000"));
    platform.wait_for(&holder, &["running"]);
    (platform, holder)
}

fn reasons(platform: &Platform, run: &str) -> String {
    platform.cli(&["runs", "explain", run]).expect(0).to_owned()
}

fn placed_us(run: &Value) -> u64 {
    run["attempts"][0]["placed_us"]
        .as_u64()
        .expect("a timestamp")
}

#[test]
fn changing_the_queue_order_of_a_pool_affects_runs_already_queued() {
    let (platform, holder) = start_with_history();
    let long = platform.submit("long", &sleep_spec("long", "0"));
    let short = platform.submit("short", &sleep_spec("short", "0"));
    let before: Value = platform.cli(&["pools", "list", "--json"]).json();
    assert_eq!(before["pools"][0]["order"], "fifo");
    assert!(!reasons(&platform, &long).contains("shortest"));

    platform
        .cli(&[
            "pools",
            "set",
            "default",
            "--order",
            "shortest-predicted",
            "--age-bound",
            "12h",
        ])
        .expect(0);
    let after: Value = platform.cli(&["pools", "list", "--json"]).json();
    assert_eq!(after["pools"][0]["order"], "shortest-predicted");
    assert_eq!(after["pools"][0]["age_bound_ms"], 43_200_000);
    assert!(
        platform
            .cli(&["pools", "list"])
            .expect(0)
            .contains("shortest-predicted, 12h 00m at most")
    );
    let explanation = reasons(&platform, &long);
    assert!(
        explanation.contains("schedules the shortest run first: this run is predicted to take")
            && explanation.contains("it moves to the front after waiting 12 h"),
        "{explanation}"
    );
    let queued = platform.cli(&["runs", "explain", &long, "--json"]).json();
    assert_eq!(
        queued["queue_ahead"], 1,
        "the short run should be ahead: {queued:#}"
    );

    platform.cli(&["stop", &holder, "--yes"]).expect(0);
    let (short, long) = (platform.wait_for_end(&short), platform.wait_for_end(&long));
    assert!(placed_us(&short) < placed_us(&long), "{short:#}{long:#}");
}

#[test]
fn rejects_unknown_queue_order_and_invalid_waiting_time_bound() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    assert_rejected(
        &platform.cli(&["pools", "set", "default", "--order", "random"]),
        2,
        &["random", "fifo", "shortest-predicted", "least-attained"],
    );
    assert_rejected(
        &platform.cli(&["pools", "set", "default", "--age-bound", "500d"]),
        2,
        &["43200000 s", "1 s to 365 d"],
    );
    assert_rejected(&platform.cli(&["pools", "set", "default"]), 2, &["--order"]);
    let response = platform
        .http()
        .send_json(
            "PUT",
            "/v1/pools/default",
            "bad-order",
            &json!({"order": "random"}),
        )
        .expect("a response");
    assert!(
        response
            .text()
            .contains("fifo, shortest-predicted, least-attained"),
        "{}",
        response.text()
    );
}
