//! Tests that scheduling decisions are stored, can be listed by run, and can be replayed from the Raft log.

use platform_e2e::{Platform, eventually};
use serde_json::{Value, json};

fn decisions(platform: &Platform, run: &str) -> Vec<Value> {
    let list = platform.cli(&["runs", "decisions", run, "--json"]).json();
    list["decisions"].as_array().cloned().unwrap_or_default()
}

fn find_decision<'a>(decisions: &'a [Value], verdict: &str, run: &str) -> Option<&'a Value> {
    decisions
        .iter()
        .find(|recorded| recorded["verdict"] == verdict && recorded["run"] == run)
}

#[test]
fn decisions_are_recorded_and_replay_identically() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    for tenant in ["nlp", "guests"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "1"])
        .expect(0);
    // Delay the preemption long enough for a `waits` decision to be recorded.
    platform
        .cli(&["policy", "set", "--minimum-run", "3s"])
        .expect(0);
    let run = |name: &str, tenant: &str, gpus: u32| {
        json!({
            "name": name,
            "command": ["sleep", "60"],
            "gpus": gpus,
            "tenant": tenant,
            "tags": {"team": tenant},
        })
    };
    let borrower = platform.submit("borrower", &run("borrower", "guests", 2));
    platform.wait_for(&borrower, &["running"]);
    let owner = platform.submit("owner", &run("owner", "nlp", 1));
    platform.wait_for(&owner, &["running"]);

    let recorded = eventually("all decisions are stored", || {
        let recorded = decisions(&platform, &owner);
        find_decision(&recorded, "granted", &owner)
            .is_some()
            .then_some(recorded)
    });
    let waits = find_decision(&recorded, "waits", &owner).expect("owner has a wait decision");
    assert!(waits["summary"].is_string(), "{waits:#}");
    let stopped = find_decision(&recorded, "preempted", &borrower)
        .expect("borrower has a preemption decision");
    assert_eq!(stopped["claimant"], owner.as_str());
    let lost_us = stopped["lost_gpu_us"]
        .as_u64()
        .expect("preemption records lost GPU time");
    assert!(lost_us >= 2 * 3_000_000, "{stopped:#}");
    let granted = find_decision(&recorded, "granted", &owner).expect("owner has a grant decision");
    assert_eq!(
        granted["members"][0]["devices"].as_array().map(Vec::len),
        Some(1)
    );

    // Replaying from the log reproduces each decision.
    for recorded in [waits, stopped, granted] {
        let id = recorded["id"].to_string();
        let replay = platform.cli(&["decisions", "replay", &id, "--json"]).json();
        assert_eq!(replay["same"], true, "{replay:#}");
    }
    let id = granted["id"].to_string();
    let text = platform.cli(&["decisions", "replay", &id]);
    assert!(text.expect(0).contains("same result"));

    // Identical rejected submissions are recorded once, and the replay rejects them too.
    for key in ["a", "b"] {
        let rejected = platform
            .http()
            .send_json(
                "POST",
                "/v1/runs",
                key,
                &json!({"spec": run("huge", "nlp", 64)}),
            )
            .expect("request failed");
        assert!(rejected.status >= 400, "{}", rejected.text());
    }
    let rejections = || -> Vec<Value> {
        let list = platform.cli(&["decisions", "list", "--json"]).json();
        let list = list["decisions"].as_array().cloned().unwrap_or_default();
        list.into_iter()
            .filter(|recorded| recorded["verdict"] == "refused")
            .collect()
    };
    let rejected = eventually("the rejection is stored", || {
        Some(rejections()).filter(|rejected| !rejected.is_empty())
    });
    assert_eq!(rejected.len(), 1, "{rejected:#?}");
    let id = rejected[0]["id"].to_string();
    let replay = platform.cli(&["decisions", "replay", &id, "--json"]).json();
    assert_eq!(replay["same"], true, "{replay:#}");

    let unknown = platform.cli(&["decisions", "replay", "999999", "--json"]);
    assert_eq!(unknown.error(4)["code"], "not-found");
}
