//! Multi-request tests of access to blobs, model names and streaming responses.

use crate::harness::{Caller, PRIVATE, Platform};
use axum::http::{Request, header};
use coordinator_services::credentials::run_tokens::RunTokens;
use http_body_util::{BodyExt as _, Full};
use platform_spec::Role::{Member, PlatformAdmin, TenantAdmin};
use serde_json::{Value, json};

#[tokio::test]
async fn knowing_hash_of_another_tenants_file_does_not_grant_access_to_it() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let outsider = platform.caller("stranger", "max", "vision", Member).await;
    let sha256 = platform.create_resources(&owner).await["sha256"].clone();
    let blob = format!("/v1/blobs/{sha256}");
    let read = async || {
        platform
            .send("GET", &blob, &outsider.secret, Vec::new())
            .await
            .0
    };
    let submit = async || {
        let spec = json!({"name": "x", "command": ["cat"], "tags": {"team": "a"}, "source_sha256": sha256});
        let body = serde_json::to_vec(&json!({"spec": spec})).unwrap();
        platform
            .send("POST", "/v1/runs", &outsider.secret, body)
            .await
            .0
    };
    // Each record refers to the blob. The second record hides the reference with a JSON escape in its key.
    let refer = async |writer: &str| {
        let file = json!({"path": "f", "sha256": sha256, "size_bytes": 1});
        let model = json!({"s": 1, "k": "model", "name": "mine", "framework": "x", "manifest": {}, "files": [file]});
        let artifact = format!(
            r#"{{"s":2,"k":"artifact","path":"f","sh\u0061256":"{sha256}","size_bytes":1}}"#
        );
        let run = format!("local-{}", "1".repeat(26));
        let path = format!("/v1/tracking/{run}/journal?writer=w-000000000000000{writer}");
        let lines = format!("{model}\n{artifact}\n").into_bytes();
        let (status, text) = platform.send("POST", &path, &outsider.secret, lines).await;
        assert_eq!(status, 200, "{text}");
        text.matches("were not uploaded").count()
    };
    assert_eq!(
        (read().await, submit().await, refer("1").await),
        (404, 409, 2)
    );
    assert_eq!(
        read().await,
        404,
        "referencing a blob should not grant access"
    );
    // The blob's existence must not leak: wrong content is rejected, and correct content is accepted as new.
    let put = async |bytes: &str| {
        let bytes = bytes.as_bytes().to_vec();
        platform.send("PUT", &blob, &outsider.secret, bytes).await.0
    };
    assert_eq!(put("guessed").await, 400);
    assert_eq!(read().await, 404);
    assert_eq!((put(PRIVATE).await, put(PRIVATE).await), (201, 200));
    assert_eq!(
        (read().await, submit().await, refer("2").await),
        (200, 200, 0)
    );
}

#[tokio::test]
async fn model_name_belongs_to_first_registering_tenant() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    for tenant in ["blue", "red"] {
        let tenant = json!({"name": tenant});
        platform.json("POST", "/v1/tenants", &admin, &tenant).await;
    }
    let blue = platform.caller("blue", "ada", "blue", Member).await;
    let red = platform.caller("red", "bob", "red", Member).await;
    let register = async |caller: &Caller, run: u64, name: &str| {
        let path = format!("/v1/tracking/local-{run:026}/journal?writer=w-0000000000000001");
        let record = json!({
            "s": 1, "k": "model", "name": name, "framework": "sklearn", "manifest": {"note": name}, "files": [],
        });
        let lines = format!("{record}\n").into_bytes();
        let (_, text) = platform.send("POST", &path, &caller.secret, lines).await;
        let response: Value = serde_json::from_str(&text).unwrap();
        response["results"][0].clone()
    };
    assert_eq!(register(&blue, 1, "churn").await["version"], 1);
    let rejected = register(&red, 2, "churn").await;
    let reason = rejected["error"].as_str().unwrap();
    assert!(
        reason.contains("belongs to tenant blue") && reason.contains("another name"),
        "{reason}"
    );
    assert_eq!(
        register(&blue, 3, "churn").await["version"],
        2,
        "a rejected registration should not consume a version"
    );
    assert_eq!(register(&red, 4, "churn-red").await["version"], 1);
    // Model names are visible to all users, but version contents only to the owning tenant.
    let manifest_for = async |caller: &Caller| {
        let model = platform.json("GET", "/v1/models/churn", &caller.secret, &Value::Null);
        let model = model.await;
        assert_eq!(model["tenant"], "blue");
        assert_eq!(model["versions"].as_array().unwrap().len(), 2);
        model["versions"][0]["manifest"].clone()
    };
    assert_eq!(manifest_for(&blue).await, json!({"note": "churn"}));
    assert_eq!(manifest_for(&red).await, json!({}));
}

#[tokio::test]
async fn revoking_token_aborts_its_streaming_responses() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let token = json!({"user": "ada", "tenant": "default", "role": "member"});
    let created = platform.json("POST", "/v1/tokens", &admin, &token).await;
    let secret = created["secret"].as_str().unwrap();
    let spec = json!({"name": "x", "command": ["true"], "tags": {"team": "a"}});
    let run = json!({"spec": spec});
    let run = platform.json("POST", "/v1/runs", secret, &run).await["run"]["id"].clone();
    let run = run.as_str().unwrap();
    let mut responses = Vec::new();
    for endpoint in ["watch", "logs?follow=true"] {
        let uri = format!(
            "http://{}/v1/runs/{run}/{endpoint}",
            platform.coordinator.address
        );
        let request = Request::get(uri).header(header::AUTHORIZATION, format!("Bearer {secret}"));
        let request = request.body(Full::default()).unwrap();
        let response = platform.client.request(request).await.unwrap();
        assert_eq!(response.status(), 200);
        responses.push(response.into_body());
    }
    let path = format!("/v1/tokens/{}", created["token"]["id"].as_str().unwrap());
    platform.json("DELETE", &path, &admin, &Value::Null).await;
    for body in responses {
        // The stream is aborted rather than ended cleanly, so that the client retries.
        assert!(body.collect().await.is_err());
    }
    let retried = platform.send("GET", "/v1/whoami", secret, Vec::new()).await;
    assert_eq!(retried.0, 401);
}

#[tokio::test]
async fn parent_tenant_admin_reads_child_tenant_models() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    for tenant in [
        json!({"name": "research"}),
        json!({"name": "nlp", "parent": "research"}),
    ] {
        platform.json("POST", "/v1/tenants", &admin, &tenant).await;
    }
    let owner = platform.caller("owner", "ada", "nlp", Member).await;
    let parent_admin = platform.caller("head", "eve", "research", TenantAdmin);
    let parent_admin = parent_admin.await;
    let colleague = platform.caller("colleague", "bob", "research", Member);
    let colleague = colleague.await;
    let sha256 = platform.create_resources(&owner).await["sha256"].clone();
    for (caller, hidden, status) in [(&parent_admin, false, 200), (&colleague, true, 404)] {
        let secret = &caller.secret;
        let model = platform.json("GET", "/v1/models/churn", secret, &Value::Null);
        let is_hidden = model.await["contents_hidden"].as_bool();
        assert_eq!(is_hidden.unwrap_or(false), hidden, "{}", caller.name);
        let path = format!("/v1/blobs/{sha256}");
        let read = platform.send("GET", &path, secret, Vec::new()).await;
        assert_eq!(read.0, status, "{}", caller.name);
    }
}

#[tokio::test]
async fn run_token_ends_with_submitters_access_even_if_an_admin_has_same_name() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let tenant = json!({"name": "nlp"});
    platform.json("POST", "/v1/tenants", &admin, &tenant).await;
    let owner = platform.caller("owner", "ada", "nlp", Member).await;
    platform
        .caller("namesake", "ada", "default", PlatformAdmin)
        .await;
    let (run, epoch) = platform.place(&owner).await;
    let material = coordinator_services::credentials::encryption::key_material(
        None,
        &platform.folder.path().join("coordinator"),
    );
    let token = RunTokens::new(&material.unwrap()).token(run.0, epoch.0);
    let whoami_status = async || {
        platform
            .send("GET", "/v1/whoami", &token, Vec::new())
            .await
            .0
    };
    assert_eq!(whoami_status().await, 200);
    let own = platform.json("GET", "/v1/whoami", &owner.secret, &Value::Null);
    let own = format!("/v1/tokens/{}", own.await["token"].as_str().unwrap());
    platform.json("DELETE", &own, &admin, &Value::Null).await;
    assert_eq!(whoami_status().await, 401);
}

#[tokio::test]
async fn revoked_local_admin_token_is_replaced_on_restart() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let own = platform.json("GET", "/v1/whoami", &admin, &Value::Null);
    let own = format!("/v1/tokens/{}", own.await["token"].as_str().unwrap());
    platform.json("DELETE", &own, &admin, &Value::Null).await;
    let platform = platform.restarted().await;
    let whoami_status = async |secret: &str| {
        platform
            .send("GET", "/v1/whoami", secret, Vec::new())
            .await
            .0
    };
    let new = platform.coordinator.admin_token.clone().unwrap();
    assert_eq!(
        (whoami_status(&admin).await, whoami_status(&new).await),
        (401, 200)
    );
}
