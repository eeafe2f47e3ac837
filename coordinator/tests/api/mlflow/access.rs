//! Access rights and audit entries of the MLflow API, and their agreement with the native API.

use super::table::{Fixture, rows};
use crate::harness::{Caller, PRIVATE, Platform};
use platform_spec::Role::{Member, TenantAdmin, Viewer};
use serde_json::{Value, json};
use std::time::Duration;

/// Returns the audit actions visible to the caller, oldest first.
async fn actions(platform: &Platform, caller: &Caller) -> Vec<String> {
    for _ in 0..1_200 {
        let page = platform
            .json(
                "GET",
                "/v1/audit?after=0&limit=5000",
                &caller.secret,
                &Value::Null,
            )
            .await;
        if page["waiting"].as_u64().unwrap_or_default() == 0 {
            let entries = page["entries"].as_array().unwrap().iter();
            let actions = entries.map(|entry| entry["action"].as_str().unwrap().to_owned());
            return actions.collect();
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    panic!("the audit entries were not exported");
}

#[tokio::test]
async fn every_route_has_the_access_and_audit_action_listed_in_table() {
    let platform = Platform::start().await;
    let owner = platform.owner_in_nlp().await;
    let colleague = platform.caller("colleague", "bob", "nlp", Member).await;
    let viewer = platform.caller("viewer", "ada", "nlp", Viewer).await;
    let admin = platform.caller("admin", "eve", "nlp", TenantAdmin).await;
    let outsider = platform
        .caller("outsider", "ada", "vision", TenantAdmin)
        .await;
    for (serial, caller) in [&owner, &colleague, &viewer, &admin, &outsider]
        .into_iter()
        .enumerate()
    {
        let fixture = Fixture::new(&platform, &owner, serial).await;
        let mut expected = actions(&platform, caller).await;
        for row in rows() {
            let is_allowed = match caller.name {
                "colleague" => row.colleague,
                "viewer" => row.viewer,
                "outsider" => row.outsider,
                _ => row.owner,
            };
            let (status, text) = fixture.send(caller, row.route, row.body).await;
            let context = format!("{}: {}: {text}", caller.name, row.route);
            let is_outsider = caller.name == "outsider";
            if !is_allowed {
                assert_eq!(status, if is_outsider { 404 } else { 403 }, "{context}");
                continue;
            }
            assert_eq!(status, 200, "{context}");
            assert!(!is_outsider || !text.contains(PRIVATE), "{context}");
            let is_logging = row.audited.is_none() || row.route.starts_with("PUT");
            if caller.name == "admin" && !row.colleague && is_logging {
                expected.push("tracking.write".to_owned());
            }
            // A caller from another tenant finds no trace to delete, so that request is not audited.
            let audited = row.audited.filter(|_| !is_outsider || row.colleague);
            expected.extend(audited.map(str::to_owned));
        }
        assert_eq!(
            actions(&platform, caller).await,
            expected,
            "{}",
            caller.name
        );
    }
}

#[tokio::test]
async fn owner_of_parent_resource_cannot_change_colleagues_work() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await;
    let bob = platform.caller("colleague", "bob", "nlp", Member).await;
    let fixture = Fixture::new(&platform, &ada, 0).await;
    let body = r#"{"experiment_id": "$EXPERIMENT", "name": "$NAME", "new_name": "x", "version": 2, "alias": "best",
        "assessment": {"assessment_id": "a-2"}, "tags": [{"key": "mlflow.modelVersions"}],
        "trace": {"trace_info": {"trace_id": "$TRACE", "trace_location": $LOCATION, "platform_owner": "bob"}}}"#;
    for (status, caller, route) in [
        (200, &bob, "POST runs/create"),
        (403, &ada, "POST experiments/delete"),
        (200, &bob, "POST model-versions/create"),
        (200, &bob, "PATCH logged-models/$LOGGED/tags"),
        (403, &ada, "DELETE registered-models/delete"),
        (403, &ada, "POST registered-models/rename"),
        (403, &ada, "DELETE model-versions/delete"),
        (200, &ada, "POST registered-models/alias"),
        (403, &bob, "DELETE model-versions/delete"),
        (200, &ada, "DELETE registered-models/alias"),
        (200, &bob, "DELETE model-versions/delete"),
        (200, &bob, "POST traces/$TRACE/assessments"),
        (200, &ada, "POST traces"),
        (403, &bob, "POST traces"),
        (403, &ada, "DELETE traces/$TRACE/assessments/a-2"),
        (200, &bob, "DELETE traces/$TRACE/assessments/a-2"),
    ] {
        fixture.expect(status, caller, route, body).await;
    }
    let same_id = r#"{"trace": {"trace_info": {"trace_id": "$LOGGED"}}}"#;
    fixture.expect(400, &bob, "POST traces", same_id).await;
    let taken = r#"{"name": "$NAME", "new_name": "$NAME-spare"}"#;
    fixture
        .expect(400, &ada, "POST registered-models/rename", taken)
        .await;
    let logged = actions(&platform, &ada).await;
    assert_eq!(
        logged[logged.len() - 2..],
        ["model.rename", "tracking.failed"]
    );
}

#[tokio::test]
async fn mlflow_and_native_apis_enforce_same_permissions() {
    let platform = Platform::start().await;
    let ada = platform.owner_in_nlp().await;
    let bob = platform.caller("colleague", "bob", "nlp", Member).await;
    let resources = platform.create_resources(&ada).await;
    let fixture = Fixture::new(&platform, &ada, 0).await;
    let journal = |run: &str| format!("POST /v1/tracking/{run}/journal?writer=w-0000000000000002");
    let file = |path: &str| {
        let record = json!({"s": 1, "k": "artifact", "path": path, "sha256": resources["sha256"], "size_bytes": PRIVATE.len()});
        format!("{record}\n")
    };
    fixture
        .expect(403, &bob, &journal("$RUN"), &file("file"))
        .await;
    fixture
        .expect(200, &ada, &journal("$RUN"), &file("file"))
        .await;
    assert_eq!(
        actions(&platform, &ada).await.pop().unwrap(),
        "artifact.replace"
    );

    let (run, log) = (&resources["run"], "logs/attempt-1-member-0.log");
    let response = fixture.expect(200, &ada, &journal(run), &file(log)).await;
    assert!(
        response["results"][0]["error"]
            .to_string()
            .contains("stored log"),
        "{response}"
    );
    fixture
        .expect(
            403,
            &ada,
            &format!("PUT $FILES/0/{run}/artifacts/{log}"),
            "",
        )
        .await;

    // Ada registered this model with the SDK. She still owns it when only Bob's version is left.
    let body = r#"{"name": "fraud", "version": 1}"#;
    for (status, caller, route) in [
        (200, &bob, "POST model-versions/create"),
        (403, &bob, "DELETE model-versions/delete"),
        (200, &ada, "DELETE model-versions/delete"),
        (403, &bob, "DELETE registered-models/delete"),
    ] {
        fixture.expect(status, caller, route, body).await;
    }
}
