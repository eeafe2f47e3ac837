//! One login acts in each tenant of its person, and in no other.

use crate::harness::Platform;
use coordinator_api::tracking::blobs::address;
use platform_spec::Role::{Member, TenantAdmin, Viewer};
use serde_json::{Value, json};

async fn as_admin(platform: &Platform, method: &str, path: &str, body: Value) -> Value {
    let admin = platform.coordinator.admin_token.as_ref().unwrap();
    platform.json(method, path, admin, &body).await
}

async fn add_ada_to_vision(platform: &Platform, role: &str) -> Value {
    as_admin(
        platform,
        "PUT",
        "/v1/people/ada/tenants/vision",
        json!({"role": role}),
    )
    .await
}

async fn get(platform: &Platform, path: &str, credential: &str) -> (u16, String) {
    platform.send("GET", path, credential, Vec::new()).await
}

async fn is_accepted(platform: &Platform, credential: &str) -> bool {
    get(platform, "/v1/whoami", credential).await.0 == 200
}

async fn delegate(platform: &Platform, credential: &str, tenant: &str) -> String {
    let request = json!({"user": "ada", "tenant": tenant, "role": "member"});
    let created = platform
        .json("POST", "/v1/tokens", credential, &request)
        .await;
    created["secret"].as_str().unwrap().to_owned()
}

#[tokio::test]
async fn only_a_grant_opens_a_tenant_and_only_to_the_own_login() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await.secret;
    let namesake = platform
        .caller("", "ada", "vision", TenantAdmin)
        .await
        .secret;
    let restricted = platform.caller("", "ada", "nlp", Viewer).await.secret;
    let script = delegate(&platform, &ada, "nlp").await;
    let in_vision = format!("{ada}@vision");

    let (status, text) = get(&platform, "/v1/runs", &in_vision).await;
    assert!(
        status == 403 && text.contains("people add-tenant ada vision"),
        "{text}"
    );

    assert_eq!(
        add_ada_to_vision(&platform, "viewer").await["joins_existing_user"],
        true
    );
    let platform = platform.restarted().await;
    let whoami = platform
        .json("GET", "/v1/whoami", &in_vision, &Value::Null)
        .await;
    assert_eq!([&whoami["tenant"], &whoami["role"]], ["vision", "viewer"]);
    assert_eq!(
        whoami["memberships"][0],
        json!({"tenant": "nlp", "role": "member"})
    );

    for (token, tenant) in [
        (&script, "vision"),
        (&restricted, "vision"),
        (&namesake, "nlp"),
        (&ada, "default"),
        (&ada, ""),
    ] {
        assert!(
            !is_accepted(&platform, &format!("{token}@{tenant}")).await,
            "{tenant}"
        );
    }
}

#[tokio::test]
async fn removal_ends_everything_that_depends_on_the_membership() {
    for (query, keeps_home) in [("?tenant=vision", true), ("", false)] {
        let platform = Platform::start().await;
        let mut ada = platform.owner_in_nlp().await;
        let at_home = ada.secret.clone();
        add_ada_to_vision(&platform, "member").await;
        ada.secret.push_str("@vision");

        let (run, epoch) = platform.place(&ada).await;
        let path = format!("/v1/runs/{run}");
        let (status, text) = get(&platform, &path, &at_home).await;
        assert!(
            status >= 400 && text.contains("--tenant chooses vision"),
            "{text}"
        );
        let credentials = [
            delegate(&platform, &ada.secret, "vision").await,
            platform.run_token(run, epoch),
            ada.secret,
        ];
        for credential in &credentials {
            assert_eq!(get(&platform, &path, credential).await.0, 200);
        }

        as_admin(
            &platform,
            "DELETE",
            &format!("/v1/people/ada/access{query}"),
            Value::Null,
        )
        .await;
        assert_eq!(is_accepted(&platform, &at_home).await, keeps_home);
        let successor = platform.caller("", "ada", "nlp", Member).await.secret + "@vision";
        for credential in credentials.iter().chain([&successor]) {
            assert!(!is_accepted(&platform, credential).await);
        }
    }
}

#[tokio::test]
async fn invitee_cannot_take_the_name_of_a_member_from_another_tenant() {
    let platform = Platform::start().await;
    platform.owner_in_nlp().await;
    add_ada_to_vision(&platform, "member").await;

    let invitation = as_admin(
        &platform,
        "POST",
        "/v1/invitations",
        json!({"tenant": "vision"}),
    )
    .await;
    let request = json!({"invitation": invitation["secret"], "user": "ada"}).to_string();
    assert_eq!(
        platform
            .send("POST", "/v1/invitations/accept", "", request.into())
            .await
            .0,
        409
    );
}

#[tokio::test]
async fn department_admin_reads_the_uploads_of_a_child_tenant() {
    let platform = Platform::start().await;
    let member = platform.owner_in_nlp().await.secret;
    as_admin(
        &platform,
        "POST",
        "/v1/tenants",
        json!({"name": "speech", "parent": "nlp"}),
    )
    .await;
    let lead = platform.caller("", "eve", "nlp", TenantAdmin).await.secret;
    let uploader = platform.caller("", "bob", "speech", Member).await.secret;
    let blob = format!("/v1/blobs/{}", address(b"rows"));
    platform.send("PUT", &blob, &uploader, "rows".into()).await;

    for path in [&blob, &format!("{blob}/location")] {
        assert_eq!(get(&platform, path, &lead).await.0, 200);
        assert_eq!(get(&platform, path, &member).await.0, 404);
    }
    // HEAD reports whether the client's own tenant can skip the upload.
    assert_eq!(platform.send("HEAD", &blob, &lead, Vec::new()).await.0, 404);
}

#[tokio::test]
async fn requester_cannot_approve_from_another_of_their_tenants() {
    let platform = Platform::start().await;
    as_admin(&platform, "POST", "/v1/tenants", json!({"name": "vision"})).await;
    as_admin(
        &platform,
        "POST",
        "/v1/tenants",
        json!({"name": "nlp", "parent": "vision"}),
    )
    .await;
    let ada = platform.caller("", "ada", "nlp", Member).await;
    let lead = platform
        .caller("", "eve", "vision", TenantAdmin)
        .await
        .secret;
    platform.create_resources(&ada).await;
    add_ada_to_vision(&platform, "tenant-admin").await;

    let in_vision = format!("{}@vision", ada.secret);
    let deputy = json!({"user": "deputy", "tenant": "vision", "role": "tenant-admin"});
    let deputy = platform
        .json("POST", "/v1/tokens", &in_vision, &deputy)
        .await;
    let request = json!({
        "model": "fraud", "production": true, "bypass_pipeline": true, "tags": {"team": "a"}, "reason": "an urgent fix",
    });
    let deployed = platform
        .json("POST", "/v1/deployments", &ada.secret, &request)
        .await;

    let path = "/v1/approvals/fraud/1";
    let approval = json!({"digest": deployed["releases"][0]["approval"]["digest"], "agrees": true});
    for credential in [in_vision.as_str(), deputy["secret"].as_str().unwrap()] {
        let (status, text) = platform
            .send("POST", path, credential, approval.to_string().into())
            .await;
        assert!(status == 422 && text.contains("second person"), "{text}");
    }
    platform.json("POST", path, &lead, &approval).await;
}
