//! Who may release a hold, and when a running attempt's time limit cannot be changed.

use crate::harness::Platform;
use platform_spec::Role::TenantAdmin;
use serde_json::json;

#[tokio::test]
async fn owner_can_neither_release_nor_replace_an_administrators_hold() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let lead = platform.caller("lead", "lea", "nlp", TenantAdmin).await;
    let (run, _) = platform.place(&owner).await;
    let [show, hold, release] = ["", "/hold", "/release"].map(|end| format!("/v1/runs/{run}{end}"));
    let empty = json!({});

    platform
        .json("POST", &hold, &lead.secret, &json!({"dry_run": true}))
        .await;
    assert_eq!(
        platform.json("POST", &release, &owner.secret, &empty).await["changed"],
        0
    );

    platform.json("POST", &hold, &lead.secret, &empty).await;
    platform
        .json("POST", &hold, &owner.secret, &json!({"reason": "mine"}))
        .await;
    let (status, text) = platform
        .send("POST", &release, &owner.secret, b"{}".to_vec())
        .await;
    assert_eq!(status, 403, "{text}");
    assert_eq!(
        platform.json("GET", &show, &owner.secret, &empty).await["hold"]["by"],
        "lea"
    );

    assert_eq!(
        platform.json("POST", &release, &lead.secret, &empty).await["changed"],
        1
    );
}

#[tokio::test]
async fn time_limit_needs_a_connected_agent_but_priority_does_not() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let (run, _) = platform.place(&owner).await;
    let path = format!("/v1/runs/{run}/update");

    let body = br#"{"time_limit_ms": 60000}"#.to_vec();
    let (status, text) = platform.send("POST", &path, &owner.secret, body).await;
    assert!(status == 409 && text.contains("is not connected"), "{text}");

    let body = json!({"priority_class": "high"});
    assert_eq!(
        platform.json("POST", &path, &owner.secret, &body).await["changed"],
        1
    );
}
