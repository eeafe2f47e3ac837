//! Explanations of queued runs and dry runs: blocking runs, queue position, start estimate and suggestions.

use platform_e2e::{Cluster, Platform, eventually};
use serde_json::{Value, json};

/// Returns the spec of a run that sleeps until it is stopped.
fn sleeper(name: &str, overrides: &Value) -> Value {
    let mut spec = json!({
        "name": name,
        "command": ["sleep", "1000"],
        "tags": {"team": "nlp"},
    });
    for (key, value) in overrides.as_object().into_iter().flatten() {
        spec[key] = value.clone();
    }
    spec
}

fn explain(platform: &Platform, run: &str) -> Value {
    platform.cli(&["runs", "explain", run, "--json"]).json()
}

fn flags(estimate: &Value) -> Vec<&str> {
    estimate["changes"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|change| change["flags"].as_str())
        .collect()
}

#[test]
fn explain_shows_blocking_runs_queue_position_and_suggestions_that_work() {
    let platform = Platform::with_devices(&["4xA100-80G", "2xT4-16G"]);
    let holder = platform.submit(
        "holder",
        &sleeper(
            "holder",
            &json!({"gpus": 3, "gpu_model": "A100-80G", "time_limit_ms": 3_600_000}),
        ),
    );
    let holder_view = platform.wait_for(&holder, &["running"]);
    let resources = json!({"gpus": 2, "gpu_model": "A100-80G"});
    let queued = platform.submit("waits", &sleeper("waits", &resources));
    let behind = platform.submit("behind", &sleeper("behind", &resources));

    let output = explain(&platform, &queued);
    assert_eq!(output["tier"], "waiting-for-capacity", "{output:#}");
    let estimate = &output["outlook"];
    let started_us = holder_view["started_us"].as_u64().unwrap_or_default();
    assert_eq!(
        estimate["holders"],
        json!([{
            "run": holder,
            "tenant": "default",
            "held_milli": 3000,
            "stopping": false,
            "until_us": started_us + 3_600_000_000,
        }])
    );
    assert_eq!(
        estimate["start"]["latest_us"],
        started_us + 3_600_000_000,
        "without history, the estimate should use the time limit"
    );
    assert_eq!(
        estimate["position"],
        json!({"ahead": 0, "waiting": 2, "turn": 1, "turns": 1, "tenant_position": 1, "waiting_tenants": 1})
    );
    assert_eq!(
        explain(&platform, &behind)["outlook"]["position"]["ahead"],
        1
    );
    assert_eq!(flags(estimate), ["--gpu-model T4-16G", "--gpus 1"]);

    let output = platform.cli(&["runs", "explain", &queued]);
    let text = output.expect(0);
    assert!(
        text.contains(&format!("{holder} of default holds 3 GPUs until ")),
        "{text}"
    );
    assert!(text.contains("would start now with"), "{text}");

    // Both suggested changes must actually start a run.
    let other = platform.submit(
        "other",
        &sleeper("other", &json!({"gpus": 2, "gpu_model": "T4-16G"})),
    );
    platform.wait_for(&other, &["running"]);
    let less = platform.submit(
        "less",
        &sleeper("less", &json!({"gpus": 1, "gpu_model": "A100-80G"})),
    );
    platform.wait_for(&less, &["running"]);
}

#[test]
fn dry_run_explains_wait_without_submitting() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    let holder = platform.submit("holder", &sleeper("holder", &json!({"gpus": 1})));
    platform.wait_for(&holder, &["running"]);
    let dry = |gpus: &str| {
        platform
            .cli(&[
                "run",
                "--dry-run",
                "--gpus",
                gpus,
                "--tag",
                "team=nlp",
                "--json",
                "--",
                "true",
            ])
            .json()
    };
    let output = dry("2");
    assert_eq!(output["starts_now"], false, "{output:#}");
    let estimate = &output["outlook"];
    assert_eq!(estimate["holders"][0]["run"], holder);
    assert_eq!(
        estimate["holders"][0].get("until_us"),
        None,
        "no time limit"
    );
    assert_eq!(
        estimate.get("start"),
        None,
        "expected no estimate without history or a time limit"
    );
    assert_eq!(flags(estimate), ["--gpus 1"], "{estimate:#}");
    assert_eq!(estimate["position"]["ahead"], 0);
    let starts = dry("1");
    assert_eq!(starts["starts_now"], true);
    assert_eq!(starts.get("outlook"), None);
    let runs = platform.cli(&["runs", "list", "--json"]).json();
    assert_eq!(runs["runs"].as_array().map(Vec::len), Some(1));
}

#[test]
fn dry_run_agrees_with_real_submission_while_gpus_are_reserved() {
    let platform = Platform::with_devices(&["4xA100-80G"]);
    platform
        .cli(&["policy", "set", "--reservation-after", "1s"])
        .expect(0);
    let for_an_hour = json!({"gpus": 1, "time_limit_ms": 3_600_000});
    let holder = platform.submit("holder", &sleeper("holder", &for_an_hour));
    platform.wait_for(&holder, &["running"]);
    let large = platform.submit("large", &sleeper("large", &json!({"gpus": 4})));
    let folder = platform.code("empty", &[("train.py", "")]);
    let dry = |flags: &[&str]| {
        let run = [
            "run",
            "--dry-run",
            "--json",
            "--gpus",
            "1",
            "--tag",
            "team=nlp",
        ];
        platform
            .cli_in(&folder, &[&run[..], flags, &["train.py"]].concat())
            .json()
    };
    let plan = eventually("the GPUs are reserved", || {
        Some(dry(&[])).filter(|plan| plan["starts_now"] == false)
    });
    assert!(
        plan["waits_because"].as_str().unwrap().contains(&large),
        "{plan:#}"
    );
    let small = platform.submit("small", &sleeper("small", &json!({"gpus": 1})));
    assert_eq!(explain(&platform, &small)["summary"], plan["waits_because"]);

    // A short run ends before the reservation starts, so it can be backfilled.
    assert_eq!(dry(&["--time-limit", "5m"])["starts_now"], true);
    let short = json!({"gpus": 1, "time_limit_ms": 300_000});
    let short = platform.submit("short", &sleeper("short", &short));
    platform.wait_for(&short, &["running"]);
}

#[test]
fn explain_shows_planned_preemption() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    for tenant in ["nlp", "guests"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    let guest = platform.submit(
        "guest",
        &sleeper("guest", &json!({"gpus": 2, "tenant": "guests"})),
    );
    let placed_us = platform.wait_for(&guest, &["running"])["attempts"][0]["placed_us"].clone();
    platform
        .cli(&["policy", "set", "--minimum-run", "1h"])
        .expect(0);
    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "1"])
        .expect(0);
    let owner = platform.submit(
        "owner",
        &sleeper("owner", &json!({"gpus": 1, "tenant": "nlp"})),
    );
    let estimate = explain(&platform, &owner)["outlook"].clone();
    let at_us = placed_us.as_u64().unwrap_or_default() + 3_600_000_000;
    assert_eq!(
        estimate["gives_way"],
        json!({"runs": [guest], "at_us": at_us}),
        "{estimate:#}"
    );
}

#[test]
fn explain_says_why_runs_wait_when_no_node_has_joined_yet() {
    let mut cluster = Cluster::start(1);
    let submit = |flags: &[&str]| {
        let command = [&["run", "--tag", "team=nlp", "--detach"], flags].concat();
        let submitted = cluster.cli(&[&command[..], &["--", "sh", "-c", "exit 3"]].concat());
        submitted.expect(0).trim().to_owned()
    };
    let small = submit(&[]);
    let large = submit(&["--gpus", "4"]);
    let mistyped = cluster.cli(&[
        "run", "--tag", "team=nlp", "--pool", "defualt", "--", "true",
    ]);
    assert!(mistyped.stderr.contains("does not exist"), "{mistyped:?}");
    for args in [&["runs", "list"][..], &["runs", "explain", &small]] {
        let args = cluster.cli(args);
        let text = args.expect(0);
        assert!(text.contains("no node has joined yet"), "{text}");
        assert!(
            text.contains("platform cluster token --role agent"),
            "{text}"
        );
    }

    cluster.join_node("node-1", "2xA100-80G");
    assert_eq!(cluster.cli(&["runs", "wait", &small]).code, 3);
    for args in [&["runs", "show", &large][..], &["runs", "explain", &large]] {
        let args = cluster.cli(args);
        let text = args.expect(0);
        assert!(text.contains("no node can fit this run"), "{text}");
        assert!(text.contains("up to --gpus 2"), "{text}");
    }
}
