//! Replays a platform's run history under its current quotas and under proposed ones.

use platform_e2e::Platform;
use serde_json::{Value, json};

/// Starts a two-GPU platform with one preemption in its history: `nlp` reclaims its quota from `guests`.
fn start_with_preemption() -> Platform {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    for tenant in ["nlp", "guests"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    platform
        .cli(&["policy", "set", "--minimum-run", "1ms"])
        .expect(0);
    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "2"])
        .expect(0);
    let run = |name: &str, tenant: &str, seconds: &str| {
        json!({
            "name": name,
            "command": ["sleep", seconds],
            "gpus": 2,
            "tenant": tenant,
            "tags": {"team": tenant},
        })
    };
    let borrower = platform.submit("borrower", &run("borrower", "guests", "4"));
    platform.wait_for(&borrower, &["running"]);
    let owner = platform.submit("owner", &run("owner", "nlp", "1"));
    for id in [&owner, &borrower] {
        platform.wait_for_end(id);
    }
    assert_eq!(
        platform.run(&borrower)["attempts"].as_array().map(Vec::len),
        Some(2),
        "the borrower should be preempted and restarted"
    );
    platform
}

fn simulate(platform: &Platform, arguments: &[&str]) -> Value {
    let mut all = vec!["simulate", "--history", "1h"];
    all.extend(arguments);
    all.push("--json");
    platform.cli(&all).json()
}

fn tenant_report<'a>(report: &'a Value, tenant: &str) -> &'a Value {
    report["tenants"]
        .as_array()
        .and_then(|tenants| tenants.iter().find(|other| other["tenant"] == tenant))
        .unwrap_or_else(|| panic!("no {tenant} in {report:#}"))
}

#[test]
fn replay_matches_history_and_shows_effect_of_proposed_quotas() {
    let platform = start_with_preemption();
    let proposed = platform.folder().join("proposed.toml");
    std::fs::write(
        &proposed,
        "[[quota]]\ntenant = \"nlp\"\npool = \"default\"\ngpus = 0\n\
         [[quota]]\ntenant = \"guests\"\npool = \"default\"\ngpus = 2\n",
    )
    .expect("a file");
    let path = proposed.display().to_string();
    let report = simulate(&platform, &["--quotas", &path]);

    let guests = tenant_report(&report, "guests");
    for scenario in ["happened", "replayed"] {
        assert_eq!(guests[scenario]["preemptions"], 1, "{scenario}: {report:#}");
        assert_eq!(guests[scenario]["runs"], 1);
    }
    assert_eq!(guests["proposed"]["preemptions"], 0, "{report:#}");
    let nlp = tenant_report(&report, "nlp");
    let wait_us = |scenario: &str| nlp[scenario]["wait_mean_us"].as_u64().expect("a wait time");
    // Without quota, `nlp` waits for the other run to finish instead of preempting it.
    assert!(
        wait_us("proposed") > wait_us("replayed") + 1_000_000,
        "{report:#}"
    );
    let total = &report["total"];
    for scenario in ["happened", "replayed", "proposed"] {
        let held_us = total[scenario]["gpu_us"].as_u64().expect("GPU time");
        assert!(
            held_us > 2 * 5_000_000 - 1_000_000,
            "{scenario}: {report:#}"
        );
        assert!(total[scenario]["cost_micro"].as_u64() > Some(0));
    }

    // The text output shows the same data in one table, plus the replay speed.
    let printed = platform.cli(&["simulate", "--history", "1h", "--quotas", &path]);
    let text = printed.expect(0);
    for words in ["actual", "current", "proposed", "guests", "all"] {
        assert!(text.contains(words), "no {words} in\n{text}");
    }
    assert!(printed.stderr.contains("x real time"), "{}", printed.stderr);
}

#[test]
fn simulate_rejects_invalid_proposed_quotas() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    let id = platform.submit(
        "only",
        &json!({"name": "only", "command": ["true"], "tags": {"team": "a"}}),
    );
    platform.wait_for_end(&id);
    let proposed = platform.folder().join("proposed.toml");
    let path = proposed.display().to_string();
    for (text, expected) in [
        (
            "[[quota]]\ntenant = \"default\"\npool = \"default\"\ngpus = 3\n",
            "more than pool default can guarantee",
        ),
        (
            "[[quota]]\ntenant = \"nobody\"\npool = \"default\"\ngpus = 1\n",
            "does not exist",
        ),
        ("[[quotas]]\n", "unknown field"),
    ] {
        std::fs::write(&proposed, text).expect("a file");
        let refused = platform.cli(&["simulate", "--history", "1h", "--quotas", &path]);
        refused.expect(2);
        assert!(refused.stderr.contains(expected), "{}", refused.stderr);
    }
}
