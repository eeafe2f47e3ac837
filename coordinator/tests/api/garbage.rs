//! Garbage collection keeps every kind of reference and stops when records are missing; usage and storage quotas.

use crate::harness::{PRIVATE, Platform};
use coordinator_api::tracking::blobs::address;
use serde_json::{Value, json};

async fn blob(platform: &Platform, secret: &str, method: &str, content: &str) -> (u16, String) {
    let path = format!("/v1/blobs/{}", address(content.as_bytes()));
    let body = if method == "PUT" {
        content.into()
    } else {
        Vec::new()
    };
    platform.send(method, &path, secret, body).await
}

async fn collect(platform: &Platform, request: Value) -> (u16, Value) {
    let admin = platform.coordinator.admin_token.as_ref().unwrap();
    let (status, text) = platform
        .send("POST", "/v1/storage/gc", admin, request.to_string().into())
        .await;
    (status, serde_json::from_str(&text).unwrap())
}

#[tokio::test]
async fn only_unreferenced_files_and_their_receipts_are_collected() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let owner = platform.owner_in_nlp().await;
    // Includes a release, which has a file list and a requirements file.
    platform.create_resources(&owner).await;
    let kept = ["code", "named in the state", "named in the database"];
    for content in kept {
        assert_eq!(blob(&platform, &owner.secret, "PUT", content).await.0, 201);
    }
    let [code, in_state, in_database] = kept.map(|content| address(content.as_bytes()));
    let spec = json!({"name": "x", "command": ["cat", in_state], "tags": {"team": "a"}, "source_sha256": code});
    platform
        .json("POST", "/v1/runs", &owner.secret, &json!({"spec": spec}))
        .await;
    let open = json!({"s": 1, "k": "open", "name": "x", "tags": {"data": in_database}, "started_us": 1, "context": {}});
    let path = format!(
        "/v1/tracking/local-{}/journal?writer=w-0000000000000001",
        "1".repeat(26)
    );
    assert_eq!(
        platform
            .send("POST", &path, &owner.secret, format!("{open}\n").into())
            .await
            .0,
        200
    );
    let files = || platform.json("GET", "/v1/cluster/files", &admin, &Value::Null);
    let before = files().await;

    blob(&platform, &owner.secret, "PUT", "orphan").await;
    let orphan = json!({"files": 1, "bytes": 6});
    assert_eq!(collect(&platform, json!({})).await.1["recent"], orphan);
    assert_eq!(
        collect(&platform, json!({"grace_ms": 0, "dry_run": true}))
            .await
            .1["deleted"],
        orphan
    );
    for (duration_ms, status, read_status) in [(600_000, 409, 200), (0, 200, 404)] {
        let pause = json!({"name": "backup", "duration_ms": duration_ms});
        platform
            .json("PUT", "/v1/storage/gc/pause", &admin, &pause)
            .await;
        // The dry run has waited this long.
        assert_eq!(
            collect(&platform, json!({"grace_ms": 1_900})).await.0,
            status
        );
        assert_eq!(
            blob(&platform, &admin, "GET", "orphan").await.0,
            read_status
        );
    }
    assert_eq!(files().await, before);

    assert_eq!(
        blob(&platform, &owner.secret, "HEAD", "orphan").await.0,
        404
    );
    assert_eq!(blob(&platform, &owner.secret, "PUT", "orphan").await.0, 201);
    assert_eq!(
        blob(&platform, &owner.secret, "GET", "orphan").await.1,
        "orphan"
    );
}

#[tokio::test]
async fn empty_database_stops_collection_until_the_loss_is_accepted() {
    let platform = Platform::start().await;
    platform
        .create_resources(&platform.owner_in_nlp().await)
        .await;
    let driver = platform.coordinator.driver().clone();
    let mut applied = driver.watch();
    while !driver.read(|state| state.outbox().is_empty()) {
        applied.changed().await.unwrap();
    }
    let folder = platform.stop().await;
    std::fs::remove_dir_all(folder.path().join("coordinator/tracking")).unwrap();
    let platform = Platform::start_in(folder, None).await;
    let (status, error) = collect(&platform, json!({"grace_ms": 0})).await;
    assert_eq!(status, 409, "{error}");
    assert!(
        error["hint"]
            .as_str()
            .unwrap()
            .contains("--accept-lost-records")
    );
    assert_eq!(
        collect(&platform, json!({"accept_lost_records": true}))
            .await
            .0,
        200
    );
}

#[tokio::test]
async fn quota_stops_uploads_and_new_runs_but_not_a_running_one() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let owner = platform.owner_in_nlp().await;
    let (run, epoch) = platform.place(&owner).await;
    platform.create_resources(&owner).await;
    let usage = platform
        .json("GET", "/v1/storage/usage", &owner.secret, &Value::Null)
        .await;
    let [nlp] = &usage["tenants"].as_array().unwrap()[..] else {
        panic!("{usage}")
    };
    assert_eq!(
        nlp["kinds"]["models"],
        json!({"files": 1, "bytes": PRIVATE.len()})
    );
    assert!(
        nlp["kinds"]["artifacts"].is_null() && usage["stored"].is_null(),
        "{usage}"
    );

    let quota = json!({"tenant": "nlp", "quota_bytes": nlp["used_bytes"]});
    platform
        .json("PUT", "/v1/storage/quotas", &admin, &quota)
        .await;
    assert_eq!(blob(&platform, &owner.secret, "PUT", "more").await.0, 507);
    let request = json!({"spec": {"name": "x", "command": ["true"], "tags": {"team": "a"}}});
    let (status, text) = platform
        .send(
            "POST",
            "/v1/runs",
            &owner.secret,
            request.to_string().into(),
        )
        .await;
    assert!(status == 422 && text.contains("storage quota"), "{text}");
    assert_eq!(
        blob(&platform, &platform.run_token(run, epoch), "PUT", "result")
            .await
            .0,
        201
    );

    platform
        .json(
            "PUT",
            "/v1/storage/quotas",
            &admin,
            &json!({"tenant": "nlp", "quota_bytes": null}),
        )
        .await;
    assert_eq!(blob(&platform, &owner.secret, "PUT", "more").await.0, 201);
}
