//! Tests what happens to a run's tracking data when its node is declared lost.

use crate::harness::Platform;
use coordinator_core::commands::{self, Command};
use platform_spec::Role::Member;
use platform_spec::{NodeName, RankKey};
use serde_json::{Value, json};

/// Marks the node as lost, like a new leader that never received a heartbeat from it.
async fn lose_node(platform: &Platform, unsent: impl IntoIterator<Item = RankKey>) {
    let node = NodeName::new("node-1").unwrap();
    let commands = [
        Command::NoteUnsent(commands::NoteUnsent {
            node: node.clone(),
            members: unsent.into_iter().collect(),
        }),
        Command::LoseNode(commands::LoseNode {
            node,
            silent_since_us: None,
        }),
    ];
    for command in commands {
        let applied = platform
            .coordinator
            .driver()
            .propose("leader", None, command);
        applied.await.unwrap();
    }
}

#[tokio::test]
async fn run_requeued_after_node_loss_is_tracked_as_running() {
    let platform = Platform::start().await;
    let owner = platform.caller("owner", "ada", "default", Member).await;
    let (run, _) = platform.place(&owner).await;
    let open = json!({
        "s": 1, "k": "open", "name": "x", "tags": {}, "parent": null, "started_us": 1, "context": {},
    });
    let journal = format!("/v1/tracking/{run}/journal?writer=w-0000000000000001");
    let opened = platform.send("POST", &journal, &owner.secret, format!("{open}\n").into());
    assert_eq!(opened.await.0, 200);
    lose_node(&platform, []).await;
    let path = format!("/v1/tracking/{run}");
    let status = async || {
        let tracked = platform.json("GET", &path, &owner.secret, &Value::Null);
        tracked.await["status"].clone()
    };
    assert_eq!(status().await, "running");
    let cancel = format!("/v1/runs/{run}/cancel");
    let cancelled = platform
        .json("POST", &cancel, &owner.secret, &json!({}))
        .await;
    assert_eq!(cancelled["state"], "cancelled");
    assert_eq!(status().await, "failed");
}

#[tokio::test]
async fn reports_unsent_data_of_lost_node_after_restart() {
    let platform = Platform::start().await;
    let owner = platform.caller("owner", "ada", "default", Member).await;
    let (run, _) = platform.place(&owner).await;
    let rank = RankKey {
        run,
        attempt: 1,
        member: 0,
    };
    lose_node(&platform, [rank]).await;
    let cancel = format!("/v1/runs/{run}/cancel");
    platform
        .json("POST", &cancel, &owner.secret, &json!({}))
        .await;
    let platform = platform.restarted().await;
    let get = async |path: &str| {
        platform
            .json("GET", path, &owner.secret, &Value::Null)
            .await
    };
    let unsent = get(&format!("/v1/runs/{run}")).await["unsent"].clone();
    assert_eq!(unsent, json!([{"node": "node-1", "is_lost": true}]));
    let node = get("/v1/nodes/node-1").await;
    let reason = node["reason"].as_str().unwrap();
    assert!(reason.ends_with(&format!("logs of {run}")), "{reason}");
}
