//! End-to-end tests of reservations for multi-node runs (gangs), backfill, and the choice of runs to preempt.

use platform_e2e::{Platform, SecondNode, eventually};
use serde_json::{Value, json};

fn submit(platform: &Platform, name: &str, gpus: u32, nodes: u32, limit_ms: Option<u64>) -> String {
    platform.submit(
        name,
        &json!({
            "name": name,
            "command": ["sleep", "1000"],
            "gpus": gpus,
            "nodes": nodes,
            "time_limit_ms": limit_ms,
            "tags": {"team": "nlp"},
        }),
    )
}

/// A training script that logs a checkpoint once the file `$SAVE_NOW` exists.
const CHECKPOINT_SCRIPT: &str = r#"
import os, pathlib, time
import engineersofai_platform as platform
with platform.training_run() as run:
    print("works", flush=True)
    while not pathlib.Path(os.environ["SAVE_NOW"]).exists():
        time.sleep(0.02)
    run.log_checkpoint(step=41)
    time.sleep(1000)
"#;

#[test]
fn preempts_borrower_with_most_recent_checkpoint() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    for tenant in ["nlp", "guests"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    platform
        .cli(&["policy", "set", "--minimum-run", "1ms"])
        .expect(0);
    let sdk = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../sdk/python");
    let borrower = |name: &str, tenant: &str, save_now: &std::path::Path| {
        platform.submit(
            name,
            &json!({
                "name": name,
                "command": ["python3", "-c", CHECKPOINT_SCRIPT],
                "gpus": 1,
                "tenant": tenant,
                "tags": {"team": tenant},
                "environment": {"PYTHONPATH": sdk, "SAVE_NOW": save_now},
            }),
        )
    };
    let (early, late) = (
        platform.folder().join("early"),
        platform.folder().join("late"),
    );
    // The older run checkpoints after the younger one starts, so preempting it loses less work.
    let older = borrower("elder", "guests", &late);
    platform.wait_for(&older, &["running"]);
    let younger = borrower("younger", "guests", &early);
    platform.wait_for(&younger, &["running"]);
    std::fs::write(&late, "").unwrap();
    let attempt = eventually("the checkpoint is recorded", || {
        let attempt = platform.run(&older)["attempts"][0].clone();
        attempt["checkpointed_us"].is_u64().then_some(attempt)
    });
    let younger_placed_us = platform.run(&younger)["attempts"][0]["placed_us"].clone();
    assert!(
        attempt["checkpointed_us"].as_u64() > younger_placed_us.as_u64(),
        "{attempt:#}"
    );
    let shown = platform.cli(&["runs", "show", &older]).expect(0).to_owned();
    assert!(shown.contains("checkpoint "), "{shown}");

    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "1"])
        .expect(0);
    let owner = platform.submit(
        "owner",
        &json!({
            "name": "owner",
            "command": ["sleep", "1000"],
            "gpus": 1,
            "tenant": "nlp",
            "tags": {"team": "nlp"},
        }),
    );
    platform.wait_for(&owner, &["running"]);
    assert_eq!(platform.run(&older)["state"], "queued");
    assert_eq!(platform.run(&younger)["state"], "running");
    for run in [&older, &younger, &owner] {
        platform.cli(&["stop", run, "--yes"]).expect(0);
    }
}

fn explain(platform: &Platform, run: &str) -> Value {
    platform.cli(&["runs", "explain", run, "--json"]).json()
}

#[test]
fn long_waiting_multi_node_run_reserves_nodes_and_short_runs_use_them_meanwhile() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    let _second = SecondNode::join(&platform, "default", "2xA100-80G");
    let holder = submit(&platform, "holder", 1, 1, Some(3_600_000));
    platform.wait_for(&holder, &["running"]);
    let gang = submit(&platform, "gang", 2, 2, None);
    assert_eq!(explain(&platform, &gang)["tier"], "waiting-for-gang");
    let overtaking = submit(&platform, "passes", 1, 1, None);
    platform.wait_for(&overtaking, &["running"]);
    platform.cli(&["stop", &overtaking, "--yes"]).expect(0);
    platform.wait_for_end(&overtaking);

    platform
        .cli(&["policy", "set", "--reservation-after", "1ms"])
        .expect(0);
    let blocked = submit(&platform, "waits", 1, 1, None);
    let short = submit(&platform, "short", 1, 1, Some(600_000));
    platform.wait_for(&short, &["running"]);
    let waiting = explain(&platform, &blocked);
    assert_eq!(waiting["tier"], "waiting-for-reserved", "{waiting:#}");
    assert_eq!(
        waiting["summary"],
        format!("the free capacity is reserved for {gang}")
    );
    let reasons = explain(&platform, &gang)["reasons"].to_string();
    assert!(
        reasons.contains("are kept free for this run: it starts within 3"),
        "expected a start within one hour plus the grace period: {reasons}"
    );

    platform.cli(&["stop", &holder, "--yes"]).expect(0);
    platform.wait_for_end(&holder);
    platform.cli(&["stop", &short, "--yes"]).expect(0);
    platform.wait_for(&gang, &["running"]);
    assert_eq!(platform.run(&blocked)["state"], "queued");
    platform.cli(&["stop", &blocked, "--yes"]).expect(0);
    platform.cli(&["stop", &gang, "--yes"]).expect(0);
    platform.wait_for_end(&gang);
}
