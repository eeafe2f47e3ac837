//! End-to-end tests of runs that list fallback pools with different GPU models.

use crate::runs::guardrails::assert_rejected;
use platform_e2e::{CommandOutput, Platform, SecondNode};

/// Submits a one-GPU run to `pools` that sleeps until it is stopped.
fn submit_sleeper(platform: &Platform, pools: &str, flags: &[&str]) -> CommandOutput {
    let run = [
        "run", "--tag", "team=nlp", "--gpus", "1", "--pool", pools, "--name", "sleeper",
    ];
    platform.cli(&[&run[..], flags, &["--", "sleep", "1000"]].concat())
}

fn submit(platform: &Platform) -> String {
    let reply = submit_sleeper(platform, "default,t4", &["--detach", "--json"]).json();
    reply["run"]["id"].as_str().expect("a run's id").to_owned()
}

#[test]
fn run_starts_in_first_listed_pool_with_capacity() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    let _second = SecondNode::join(&platform, "t4", "1xT4-16G");

    let first = submit(&platform);
    platform.wait_for(&first, &["running"]);
    let planned = submit_sleeper(&platform, "default,t4", &["--dry-run"]);
    let planned = planned.expect(0);
    assert!(planned.contains("default, else t4"), "{planned}");
    assert!(planned.contains("starts now in pool t4"), "{planned}");

    let second = submit(&platform);
    let running = platform.wait_for(&second, &["running"]);
    let attempt = &running["attempts"][0];
    assert_eq!(attempt["pool"], "t4", "{running:#}");
    let device = &attempt["members"][0]["devices"][0];
    assert_eq!(device["model"], "T4-16G", "{running:#}");

    let third = submit(&platform);
    let explained = platform.cli(&["runs", "explain", &third]);
    let explained = explained.expect(0);
    for expected in [
        "no node of pool default has room for 1 GPU now",
        "pool t4: 1 of 1 nodes: GPUs exhausted",
    ] {
        assert!(explained.contains(expected), "{explained}");
    }
    let listed = platform.cli(&["ps"]);
    let listed = listed.expect(0);
    let line = |run: &str| {
        let mut lines = listed.lines();
        lines.find(|line| line.starts_with(run)).unwrap_or_default()
    };
    assert!(line(&second).contains(" t4 "), "{listed}");
    assert!(line(&third).contains(" default,t4 "), "{listed}");

    platform.cli(&["stop", &first, "--yes"]).expect(0);
    let third = platform.wait_for(&third, &["running"]);
    assert_eq!(third["attempts"][0]["pool"], "default", "{third:#}");

    assert_rejected(
        &submit_sleeper(&platform, "default,t5", &[]),
        4,
        &["\"t5\"", "default, t4", "platform pools list"],
    );
}
