//! End-to-end tests of priority classes: access control, preemption, and policy changes after admission.

use crate::runs::guardrails::assert_rejected;
use crate::runs::retries::SAVES_WHEN_WARNED;
use platform_e2e::Platform;
use platform_e2e::wait::eventually;
use serde_json::json;

/// Starts a one-GPU platform whose runs can be preempted immediately.
fn start_with_one_gpu() -> Platform {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    platform
        .cli(&["policy", "set", "--minimum-run", "1ms"])
        .expect(0);
    platform
}

#[test]
fn run_receives_warning_signal_before_preemption() {
    let platform = start_with_one_gpu();
    let folder = platform.code("saving", &[("train.py", SAVES_WHEN_WARNED)]);
    let arguments = [
        "run",
        "--detach",
        "--json",
        "--tag",
        "team=nlp",
        "--priority",
        "low",
        "--time-limit",
        "1h",
        "--warn-before",
        "5m:usr2",
        "train.py",
    ];
    let reply = platform.cli_in(&folder, &arguments).json();
    let low = reply["run"]["id"].as_str().expect("a run's id").to_owned();
    platform.wait_for(&low, &["running"]);
    eventually("the signal handler is installed", || {
        let log = platform.cli(&["logs", &low]);
        log.stdout.contains("ready").then_some(())
    });
    let high = submit(&platform, &["--priority", "high"], "1000");
    platform.wait_for(&high, &["running"]);
    let stopped = platform.run(&low);
    assert_eq!(stopped["state"], "queued", "{stopped:#}");
    assert_eq!(stopped["attempts"][0]["end_kind"], "preempted");
    let log = platform.cli(&["logs", &low]);
    assert!(log.expect(0).contains("warned by SIGUSR2"), "{log:?}");
}

/// Submits a run through the CLI and returns its ID.
fn submit(platform: &Platform, priority: &[&str], seconds: &str) -> String {
    let run = ["run", "--detach", "--json", "--tag", "team=nlp"];
    let command = ["--", "sleep", seconds];
    let reply = platform
        .cli(&[&run[..], priority, &command[..]].concat())
        .json();
    reply["run"]["id"].as_str().expect("a run's id").to_owned()
}

#[test]
fn high_priority_run_preempts_low_priority_run_which_later_resumes() {
    let platform = start_with_one_gpu();
    let low = submit(&platform, &["--priority", "low"], "1000");
    platform.wait_for(&low, &["running"]);
    let equal = submit(&platform, &["--priority", "-50"], "1000");
    let high = submit(&platform, &["--priority", "high"], "1000");
    let running = platform.wait_for(&high, &["running"]);
    assert_eq!(
        (
            &running["spec"]["priority"],
            &running["spec"]["priority_class"]
        ),
        (&json!(50), &json!("high"))
    );
    let stopped = platform.run(&low);
    assert_eq!(stopped["state"], "queued", "{stopped:#}");
    let detail = stopped["detail"].as_str().unwrap_or_default();
    assert!(
        detail.contains(&format!("preempted by higher-priority {high}")),
        "{detail}"
    );
    assert_eq!(stopped["attempts"][0]["end_kind"], "preempted");
    // A numeric priority maps to the class that contains it. Equal priority does not preempt.
    let queued = platform.run(&equal);
    assert_eq!(
        (&queued["state"], &queued["spec"]["priority_class"]),
        (&json!("queued"), &json!("low"))
    );
    let shown = platform.cli(&["runs", "show", &high]);
    assert!(shown.expect(0).contains("high (50)"), "{shown:?}");
    let listed = platform.cli(&["ps"]);
    assert!(
        listed.expect(0).contains("PRIORITY") && listed.stdout.contains("low (-50)"),
        "{listed:?}"
    );
    let explained = platform.cli(&["runs", "explain", &low]);
    assert!(
        explained.expect(0).contains(
            "its priority is -50 (low): it is scheduled before the tenant's lower-priority runs"
        ),
        "{explained:?}"
    );
    platform.cli(&["stop", &high, "--yes"]).expect(0);
    let again = platform.wait_for(&low, &["running"]);
    assert_eq!(again["attempts"].as_array().map(Vec::len), Some(2));
}

#[test]
fn restricted_priority_class_is_rejected_until_policy_allows_it() {
    let platform = start_with_one_gpu();
    let token = platform
        .cli(&["tokens", "create", "--user", "ada", "--quiet"])
        .expect(0)
        .trim()
        .to_owned();
    let as_member = |arguments: &[&str]| {
        let run = ["run", "--tag", "team=nlp"];
        let all = [&run[..], arguments, &["--", "true"]].concat();
        let mut command = platform.command(&all);
        command
            .env("PLATFORM_URL", platform.url())
            .env("PLATFORM_TOKEN", &token);
        platform_e2e::finish(&mut command)
    };
    assert_rejected(
        &as_member(&["--priority", "urgent"]),
        5,
        &[
            "priority class urgent is for a tenant-admin and above, and you are a member",
            "low (-50), normal (0), high (50), or a number up to 50",
            "--priority high",
        ],
    );
    assert_rejected(
        &as_member(&["--priority", "51"]),
        5,
        &["priority 51 is above high (50), the highest class open to you"],
    );
    // The restriction also applies to arrays, dry runs and direct API calls.
    assert_rejected(
        &as_member(&["--priority", "urgent", "--array", "0-3"]),
        5,
        &["for a tenant-admin"],
    );
    assert_rejected(
        &as_member(&["--priority", "51", "--dry-run"]),
        5,
        &["above high"],
    );
    let reply = platform
        .http()
        .with_token(Some(&token))
        .send_json(
            "POST",
            "/v1/runs",
            "bypass",
            &json!({"spec": {"name": "x", "command": ["true"], "priority": 100, "tags": {"team": "nlp"}}}),
        )
        .expect("a reply");
    assert_eq!(
        (reply.status, reply.json()["code"].as_str()),
        (422, Some("refused"))
    );
    assert_rejected(
        &as_member(&["--priority", "hihg"]),
        2,
        &["priority class \"hihg\" does not exist"],
    );

    let set = platform.cli(&[
        "policy",
        "set",
        "--priority-class",
        "urgent=100:preempts=no",
    ]);
    assert!(
        set.expect(0).contains("urgent  100, never preempts")
            && set.stderr.contains("keep their current class, priority"),
        "{set:?}"
    );
    let opened = as_member(&["--priority", "urgent", "--detach", "--json"]).json();
    assert_eq!(opened["run"]["spec"]["priority"], 100, "{opened:#}");
    let policy = platform.cli(&["policy", "show", "--json"]).json();
    assert_eq!(
        policy["priority_classes"]["urgent"],
        json!({"priority": 100, "preempts": false})
    );
    assert_rejected(
        &platform.cli(&[
            "policy",
            "set",
            "--priority-class",
            "high=50:tenants=nobody",
        ]),
        2,
        &["tenant nobody, which does not exist", "default"],
    );
}

#[test]
fn removing_a_priority_class_does_not_affect_runs_already_submitted() {
    let platform = start_with_one_gpu();
    let low = submit(&platform, &["--priority", "low"], "1000");
    platform.wait_for(&low, &["running"]);
    platform
        .cli(&[
            "policy",
            "set",
            "--priority-class",
            "patient=90:preempts=no",
            "--no-priority-class",
            "low",
        ])
        .expect(0);
    let unchanged = platform.run(&low);
    assert_eq!(
        (&unchanged["state"], &unchanged["spec"]["priority_class"]),
        (&json!("running"), &json!("low"))
    );
    // A non-preempting class is queued ahead of lower priorities, but waits for free capacity.
    let equal = submit(&platform, &["--priority", "-50"], "1000");
    let patient = submit(&platform, &["--priority", "patient"], "1000");
    platform.cli(&["stop", &low, "--yes"]).expect(0);
    platform.wait_for(&patient, &["running"]);
    assert_eq!(platform.run(&equal)["state"], "queued");
    let stopped = platform.run(&low);
    assert_eq!(
        (
            &stopped["state"],
            stopped["attempts"].as_array().map(Vec::len)
        ),
        (&json!("cancelled"), Some(1))
    );
}
