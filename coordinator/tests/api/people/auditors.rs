//! An auditor reads the costs of all tenants and the audit log, and nothing else.

use crate::authorization::path_pattern;
use crate::harness::{ENV_VALUE, PRIVATE, Platform};
use coordinator_api::routes::table;
use coordinator_api::server::operations::Access::{Certified, Open};
use platform_spec::Role::{Auditor, TenantAdmin};
use serde_json::{Value, json};

#[tokio::test]
async fn auditor_reaches_only_reports_in_the_whole_route_table() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    platform.create_resources(&owner).await;
    let auditor = platform.caller("", "aud", "vision", Auditor).await.secret;

    let mut reached = Vec::new();
    for (operation, _) in
        table::all().filter(|(operation, _)| !matches!(operation.access, Open | Certified))
    {
        let path = path_pattern(operation.path).replace('*', "1");
        let (status, text) = platform
            .send(operation.method, &path, &auditor, Vec::new())
            .await;
        assert!(!text.contains(ENV_VALUE), "{path}: {text}");
        if status == 403 {
            assert!(text.contains("reading costs"), "{path}: {text}");
        } else {
            reached.push(operation.id);
        }
    }
    reached.sort_unstable();
    assert_eq!(
        reached.join(" "),
        "create_session_code export_cost list_budgets list_cost_tags list_prices log_in read_audit_log read_openapi \
         report_chargeback report_cost report_waste show_caller show_time_zone"
    );
    let mlflow = "/api/2.0/mlflow/registered-models/search";
    assert_eq!(
        platform.send("GET", mlflow, &auditor, Vec::new()).await.0,
        403
    );

    let budgets = platform
        .json("GET", "/v1/budgets", &auditor, &Value::Null)
        .await;
    assert!(budgets.to_string().contains(PRIVATE));
    let log = platform
        .json("GET", "/v1/audit", &auditor, &Value::Null)
        .await;
    assert!(log["head"].is_object() && log.to_string().contains("user:ada@nlp"));
}

#[tokio::test]
async fn tenant_admin_neither_creates_nor_removes_auditors() {
    let platform = Platform::start().await;
    platform.owner_in_nlp().await;
    let lead = platform.caller("", "eve", "nlp", TenantAdmin).await.secret;
    let auditor = platform.caller("", "aud", "nlp", Auditor).await.secret;
    let whoami = platform
        .json("POST", "/v1/session", "", &json!({"token": auditor}))
        .await;
    let own = format!("/v1/tokens/{}", whoami["token"].as_str().unwrap());

    let request = json!({"user": "new", "tenant": "nlp", "role": "auditor"}).to_string();
    for (secret, method, path, expected) in [
        (&lead, "POST", "/v1/tokens", 403),
        (&lead, "DELETE", own.as_str(), 403),
        (&lead, "DELETE", "/v1/people/aud/access", 403),
        (&auditor, "DELETE", own.as_str(), 200),
        (&auditor, "GET", "/v1/cost", 401),
    ] {
        let (status, text) = platform
            .send(method, path, secret, request.clone().into())
            .await;
        assert_eq!(status, expected, "{method} {path}: {text}");
    }
}
