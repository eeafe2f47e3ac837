//! Deprecated route and JSON field names behave like their replacements.

use crate::harness::Platform;
use coordinator_api::routes::table;
use platform_proto::http::CoordinatorView;
use serde_json::json;

#[tokio::test]
async fn deprecated_and_current_paths_give_the_same_response() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.as_deref().unwrap();
    for (operation, _) in table::all() {
        let Some((_, standard)) = operation.renamed() else {
            continue;
        };
        for token in [admin, "unknown"] {
            let send = async |path: &str| {
                let path = path.replace("{run}", "run-1");
                platform
                    .send(operation.method, &path, token, Vec::new())
                    .await
            };
            assert_eq!(
                send(operation.path).await,
                send(standard).await,
                "{standard}"
            );
        }
    }
}

#[tokio::test]
async fn requests_accept_old_or_new_field_name_and_responses_contain_both() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.as_deref().unwrap();
    // A user-defined parameter that has the same name as a renamed API field.
    let parameters = json!([{"most_alive": 1}, {"most_alive": 2}, {"most_alive": 3}]);
    for (limit, estimate) in [
        ("most_alive", "outlook"),
        ("max_concurrent", "start_estimate"),
    ] {
        let request = json!({
            "spec": {"name": "x", "command": ["true"], "tags": {"team": "nlp"}},
            "sweep": {"parameters": parameters, limit: 2},
            "dry_run": true,
            estimate: true,
        });
        let response = platform.json("POST", "/v1/runs", admin, &request).await;
        assert_eq!(
            response["elements"],
            json!({"size": 3, "most_alive": 2, "max_concurrent": 2, "first_parameters": parameters})
        );
        assert_eq!(response["outlook"], response["start_estimate"]);
    }
    // Build the view by hand, because a standalone coordinator lists no coordinators in `/v1/cluster`.
    let view = CoordinatorView {
        id: 1,
        address: String::new(),
        state: "leader".to_owned(),
        heard: true,
        behind_entries: 0,
        feature_level: 1,
    };
    let view = serde_json::to_value(view).unwrap();
    for name in ["heard", "reachable"] {
        assert_eq!(view[name], true, "{name}");
    }
}
