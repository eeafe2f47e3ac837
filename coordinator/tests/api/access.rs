//! Delegated tokens, user removal, and the visibility of runs tracked outside the platform.

use crate::harness::Platform;
use platform_spec::Role::{Member, TenantAdmin};
use serde_json::{Value, json};

async fn status(platform: &Platform, secret: &str, request: &str, body: Value) -> u16 {
    let (method, path) = request.split_once(' ').unwrap();
    platform
        .send(method, path, secret, format!("{body}\n").into())
        .await
        .0
}

async fn is_token_valid(platform: &Platform, secret: &str) -> bool {
    status(platform, secret, "GET /v1/whoami", Value::Null).await == 200
}

async fn create_token(platform: &Platform, secret: &str, user: &str, role: &str) -> String {
    let request = json!({"user": user, "tenant": "nlp", "role": role});
    let created = platform.json("POST", "/v1/tokens", secret, &request).await;
    created["secret"].as_str().unwrap().to_owned()
}

async fn token_path(platform: &Platform, secret: &str) -> String {
    let whoami = platform
        .json("GET", "/v1/whoami", secret, &Value::Null)
        .await;
    format!("/v1/tokens/{}", whoami["token"].as_str().unwrap())
}

#[tokio::test]
async fn tokens_cannot_escalate_role_or_extend_own_lifetime() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let ada = &owner.secret;
    let eve = &platform.caller("", "eve", "nlp", TenantAdmin).await.secret;
    let bob = &create_token(&platform, eve, "bob", "member").await;
    let deputy = &create_token(&platform, eve, "deputy", "tenant-admin").await;
    let shop = &create_token(&platform, ada, "shop", "viewer").await;
    let script = &create_token(&platform, ada, "ada", "member").await;
    let (run, epoch) = platform.place(&owner).await;
    for (secret, user, tenant, role, expected) in [
        (ada, "ada", "nlp", "tenant-admin", 403),
        (ada, "ada", "vision", "viewer", 403),
        (ada, "bob", "nlp", "viewer", 409),
        (ada, "shop", "nlp", "member", 200),
        (bob, "shop", "nlp", "viewer", 409),
        (shop, "shop", "nlp", "member", 403),
        (shop, "ada", "nlp", "viewer", 409),
        (eve, "shop", "nlp", "member", 409),
        (eve, "root", "nlp", "member", 409),
        (eve, "node", "nlp", "agent", 403),
        (eve, "ada", "nlp", "member", 200),
        (&platform.run_token(run, epoch), "ada", "nlp", "viewer", 403),
    ] {
        let request = json!({"user": user, "tenant": tenant, "role": role});
        assert_eq!(
            status(&platform, secret, "POST /v1/tokens", request).await,
            expected,
            "{user}@{tenant} as {role}"
        );
    }
    let renewals = [
        (ada, shop, 200),
        (eve, ada, 200),
        (ada, ada, 403),
        (eve, eve, 403),
        (script, script, 403),
        (deputy, eve, 403),
    ];
    for (row, (secret, target, expected)) in renewals.into_iter().enumerate() {
        let request = format!("POST {}/renew", token_path(&platform, target).await);
        assert_eq!(
            status(&platform, secret, &request, json!({})).await,
            expected,
            "row {row}"
        );
    }
    let revoke = format!("DELETE {}", token_path(&platform, ada).await);
    assert_eq!(status(&platform, script, &revoke, Value::Null).await, 403);
    assert_eq!(status(&platform, eve, &revoke, Value::Null).await, 200);
    assert!(!is_token_valid(&platform, shop).await && !is_token_valid(&platform, script).await);
}

#[tokio::test]
async fn removing_user_disables_tokens_invitations_and_schedules() {
    let platform = Platform::start().await;
    let admin = &platform.coordinator.admin_token.clone().unwrap();
    platform.owner_in_nlp().await;
    let lea = platform.caller("", "lea", "nlp", TenantAdmin).await;
    let namesake = platform.caller("", "lea", "vision", Member).await;
    platform.create_resources(&lea).await;
    let bot = create_token(&platform, &lea.secret, "bot", "member").await;
    let nested = create_token(&platform, &bot, "bot", "viewer").await;
    let invitation = platform
        .json("POST", "/v1/invitations", &lea.secret, &json!({}))
        .await;
    let accept = async |user: &str| {
        let body = json!({"invitation": invitation["secret"], "user": user});
        status(&platform, "", "POST /v1/invitations/accept", body).await
    };
    assert_eq!(accept("newcomer").await, 200);
    assert_eq!(
        status(
            &platform,
            admin,
            "DELETE /v1/people/lea/access",
            Value::Null
        )
        .await,
        400
    );
    let path = "/v1/people/newcomer/access?dry_run=true";
    let report = platform.json("DELETE", path, admin, &Value::Null).await;
    assert_eq!(report["open_invitations"][0]["role"], "invitation");
    for dry_run in [true, false] {
        let path = format!("/v1/people/lea/access?tenant=nlp&dry_run={dry_run}");
        let report = platform.json("DELETE", &path, admin, &Value::Null).await;
        assert_eq!(report["tokens"].as_array().unwrap().len(), 5);
        assert_eq!(report["remaining_tokens"][0]["user"], "newcomer");
        assert_eq!(report["open_invitations"], json!([]));
        for secret in [&lea.secret, &bot, &nested] {
            assert_eq!(is_token_valid(&platform, secret).await, dry_run);
        }
        let is_running = platform
            .coordinator
            .driver()
            .read(|state| state.schedules().any(|(_, one)| one.paused.is_none()));
        assert_eq!(is_running, dry_run);
    }
    assert!(is_token_valid(&platform, &namesake.secret).await);
    // Adding the user again does not restore the old tokens or invitations.
    platform.caller("", "lea", "nlp", TenantAdmin).await;
    assert_eq!(accept("again").await, 404);
    assert!(!is_token_valid(&platform, &nested).await);
}

#[tokio::test]
async fn local_run_is_visible_to_tenant_unless_private() {
    let platform = Platform::start().await;
    let ada = &platform.owner_in_nlp().await.secret;
    let bob = &platform.caller("", "bob", "nlp", Member).await.secret;
    let id = |number: u8| format!("local-{number:026}");
    let open = async |secret: &str, run: u8, writer: u8, tags: Value, parent: Option<u8>| {
        let record = json!({"s": 1, "k": "open", "name": "x", "tags": tags, "parent": parent.map(id), "started_us": 1});
        let request = format!(
            "POST /v1/tracking/{}/journal?writer=w-{writer:016}",
            id(run)
        );
        status(&platform, secret, &request, record).await
    };
    let visible_runs = async |secret: &str| {
        let list = platform
            .json("GET", "/v1/tracking", secret, &Value::Null)
            .await;
        list["runs"].as_array().unwrap().len()
    };
    open(ada, 1, 1, json!({}), None).await;
    open(ada, 2, 1, json!({"platform.visibility": "private"}), None).await;
    open(ada, 3, 1, json!({}), Some(2)).await;
    // Resuming a private run does not make it visible to the tenant.
    assert_eq!(open(ada, 2, 2, json!({}), None).await, 200);
    assert_eq!((visible_runs(ada).await, visible_runs(bob).await), (3, 1));
    assert_eq!(open(bob, 1, 3, json!({}), None).await, 403);
    for (private, expected) in [(false, 3), (true, 1)] {
        let path = format!("/v1/tracking/{}/visibility", id(2));
        let changed = platform
            .json("PUT", &path, ada, &json!({"private": private}))
            .await;
        assert_eq!(changed["runs"], json!([id(2), id(3)]));
        assert_eq!(visible_runs(bob).await, expected);
    }
    for tags in [
        json!([]),
        json!([{"key": "platform.visibility", "value": "Privat"}]),
    ] {
        platform
            .json(
                "POST",
                "/api/2.0/mlflow/runs/create",
                ada,
                &json!({"tags": tags}),
            )
            .await;
    }
    assert_eq!((visible_runs(ada).await, visible_runs(bob).await), (5, 2));
}
