//! Fair-share ordering of tenants by recent GPU usage.

use platform_e2e::{Platform, eventually};
use serde_json::json;

#[test]
fn tenant_that_used_gpus_recently_is_scheduled_after_one_that_did_not() {
    let platform = Platform::with_devices(&["1xA100-80G"]);
    for tenant in ["ads", "nlp"] {
        platform.cli(&["tenants", "create", tenant]).expect(0);
    }
    platform
        .cli(&["policy", "set", "--fair-share-half-life", "10s"])
        .expect(2);
    platform
        .cli(&["policy", "set", "--fair-share-half-life", "1m"])
        .expect(0);
    let policy = platform.cli(&["policy", "show", "--json"]).json();
    assert_eq!(policy["fair_share_half_life_ms"], 60_000, "{policy:#}");
    let submit = |name: &str, tenant: &str| {
        platform.submit(
            name,
            &json!({
                "name": name,
                "command": ["sh", "-c", "sleep 1; echo held for a second; sleep 1000"],
                "gpus": 1,
                "tenant": tenant,
                "tags": {"team": tenant},
            }),
        )
    };
    let holder = submit("holder", "ads");
    platform.wait_for(&holder, &["running"]);
    let (first, second) = (submit("first", "ads"), submit("second", "nlp"));
    let explained = platform.cli(&["runs", "explain", &first, "--json"]).json();
    let position = &explained["outlook"]["position"];
    assert_eq!(position["turn"], 2, "{explained:#}");
    let reason = position["why"].as_str().unwrap_or_default();
    assert!(
        reason.starts_with(
            "nlp goes first: nlp holds 0 and held 0 recently, and ads holds 1 and held "
        ),
        "{reason}"
    );
    assert!(
        platform
            .cli(&["runs", "explain", &first])
            .expect(0)
            .contains("nlp goes first: ")
    );
    // Wait until usage is recorded: it is counted in thousandths of a GPU, so a very short run would round to zero.
    eventually("the holder has accumulated usage", || {
        let log = platform.cli(&["runs", "logs", &holder]);
        log.stdout.contains("held for a second").then_some(())
    });
    // After the stop neither tenant holds a GPU, so recent usage outweighs submission order.
    platform.cli(&["stop", &holder]).expect(0);
    platform.wait_for(&second, &["running"]);
    assert_eq!(platform.run(&first)["state"], "queued");
    let quotas = platform.cli(&["quotas", "show", "ads", "--json"]).json();
    let ads = &quotas["quotas"][0];
    assert_eq!(ads["used_milli"], 0, "{ads:#}");
    assert!(ads["recent_milli"].as_u64() > Some(0), "{ads:#}");
    assert!(
        platform
            .cli(&["quotas", "show"])
            .expect(0)
            .contains("RECENT USE")
    );
}
