//! A tenant reclaims its quota from borrowers in bounded time, even while their short runs keep arriving.

use platform_e2e::Platform;
use serde_json::json;

#[test]
fn gpus_freed_by_preemption_stay_reserved_for_the_quota_owner() {
    let platform = Platform::with_devices(&["4xA100-80G"]);
    for tenant in ["nlp", "guests"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "4"])
        .expect(0);
    platform
        .cli(&["policy", "set", "--minimum-run", "20s"])
        .expect(0);
    let submit = |name: &str, tenant: &str, gpus: u32| {
        platform.submit(
            name,
            &json!({
                "name": name,
                "command": ["sleep", "1000"],
                "gpus": gpus,
                "tenant": tenant,
                "tags": {"team": tenant},
            }),
        )
    };
    let (long, short) = (submit("long", "guests", 3), submit("short", "guests", 1));
    platform.wait_for(&long, &["running"]);
    platform.wait_for(&short, &["running"]);
    let owner = submit("owner", "nlp", 4);
    let late = submit("late", "guests", 1);
    platform.cli(&["stop", &short]).expect(0);
    platform.wait_for(&short, &["cancelled"]);
    let explained = platform.cli(&["runs", "explain", &late, "--json"]).json();
    assert_eq!(explained["tier"], "waiting-for-reserved", "{explained:#}");
    let reasons = explained["reasons"].to_string();
    assert!(
        reasons.contains("which is reclaiming quota from borrowers"),
        "{reasons}"
    );
    let explained = platform
        .cli(&["runs", "explain", &owner])
        .expect(0)
        .to_owned();
    assert!(
        explained.contains("once borrowers are preempted"),
        "{explained}"
    );
    platform.wait_for(&owner, &["running"]);
    assert_eq!(platform.run(&late)["state"], "queued");
    assert_eq!(platform.run(&long)["state"], "queued");
}

#[test]
fn borrowed_gpus_are_rebalanced_between_tenants() {
    let platform = Platform::with_devices(&["2xA100-80G"]);
    for tenant in ["nlp", "ads", "vision"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    // Set a quota, because preemption across tenants happens only if at least one tenant has one.
    platform
        .cli(&["quotas", "set", "nlp", "--gpus", "1"])
        .expect(0);
    platform
        .cli(&["policy", "set", "--minimum-run", "1s"])
        .expect(0);
    let submit = |name: &str, tenant: &str| {
        platform.submit(
            name,
            &json!({
                "name": name,
                "command": ["sleep", "1000"],
                "gpus": 1,
                "tenant": tenant,
                "tags": {"team": tenant},
            }),
        )
    };
    let borrowers = [submit("first", "ads"), submit("second", "ads")];
    for run in &borrowers {
        platform.wait_for(run, &["running"]);
    }
    let other = submit("other", "vision");
    platform.wait_for(&other, &["running"]);
    let states = borrowers.map(|run| platform.run(&run));
    let [preempted] = states
        .iter()
        .filter(|run| run["state"] == "queued")
        .collect::<Vec<_>>()[..]
    else {
        panic!("expected exactly one requeued run: {states:#?}");
    };
    let detail = preempted["detail"].as_str().unwrap_or_default();
    assert!(
        detail.contains("the tenant borrowed more than its fair share"),
        "{preempted:#}"
    );
}
