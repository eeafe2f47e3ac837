//! Calls every API operation with every role, from the resource's tenant and from another tenant. Fails if an operation
//! has no row in `table/`, or if a response leaks another tenant's data.

use super::table::table;
use crate::harness::{ENV_VALUE, PRIVATE, Platform};
use coordinator_api::routes::table;
use coordinator_api::server::operations::Access::{Certified, Open};
use platform_spec::Role::{self, Member, PlatformAdmin, TenantAdmin, Viewer};
use serde_json::Value;
use std::collections::BTreeMap;

/// Returns whether the resource cannot exist in this test, which has no agent, cluster or mail server. Unauthorized
/// callers must still be rejected.
fn is_missing(path: &str) -> bool {
    let missing = [
        "/nodes/",
        "/channels/",
        "/workspaces/",
        "/cluster",
        "/decisions/",
        "/routes/",
        "/metrics",
        "/authority",
        "/join",
        "/invitations/accept",
    ];
    let matches_part = |part: &&str| path.contains(*part);
    missing.iter().any(matches_part) && !path.contains("/tracking/")
}

/// Replaces each path parameter with `*`.
pub fn path_pattern(path: &str) -> String {
    let parts = path.split('/');
    let shape = parts.map(|part| if part.starts_with('{') { "*" } else { part });
    shape.collect::<Vec<_>>().join("/")
}

const DEPLOYMENT_ACTION_PREFIX: &str = "/v1/deployments/*/";

#[test]
fn access_table_matches_declared_access_of_every_operation() {
    let mut rows = BTreeMap::new();
    for (method, path, _, _, required_access) in table(&Value::Null) {
        let path = path_pattern(path);
        // Map the changes of a release to one path, because the API declares them as one operation.
        let is_change = method == "POST"
            && path.starts_with(DEPLOYMENT_ACTION_PREFIX)
            && !path.ends_with("/invoke")
            && !path.ends_with("/link")
            && !path.ends_with("/limits");
        let path = if is_change {
            format!("{DEPLOYMENT_ACTION_PREFIX}*")
        } else {
            path
        };
        // Keep only the first row of each operation. Later rows cover special cases.
        rows.entry((method, path)).or_insert(required_access);
    }
    for (operation, _) in table::all() {
        let listed = rows.get(&(operation.method, path_pattern(operation.path)));
        let (id, access) = (operation.id, operation.access);
        assert_eq!(
            listed,
            Some(&access),
            "missing or wrong access level in table() for {id}"
        );
    }
}

#[tokio::test]
async fn enforces_roles_and_tenant_isolation() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let owner = platform.owner_in_nlp().await;
    let resources = platform.create_resources(&owner).await;
    platform.register_data_set(&owner).await;
    let policy = platform
        .json("GET", "/v1/policy", &admin, &Value::Null)
        .await;
    let callers = [
        platform.caller("viewer", "vic", "nlp", Viewer).await,
        platform.caller("colleague", "bob", "nlp", Member).await,
        owner,
        platform
            .caller("administrator", "eve", "nlp", TenantAdmin)
            .await,
        platform
            .caller("stranger who views", "zoe", "vision", Viewer)
            .await,
        platform.caller("stranger", "max", "vision", Member).await,
        // This caller has the same user name as the owner of the resources.
        platform
            .caller("namesake", "ada", "vision", TenantAdmin)
            .await,
        platform
            .caller("gateway", "gateway", "default", Role::Gateway)
            .await,
        platform
            .caller("provisioner", "provisioner", "default", Role::Provisioner)
            .await,
        platform
            .caller("agent", "agent", "default", Role::Agent)
            .await,
        platform
            .caller("platform administrator", "root", "default", PlatformAdmin)
            .await,
    ];
    for (method, template, query, body, required_access) in table(&policy) {
        let mut path = format!("{template}{query}");
        for (name, value) in &resources {
            path = path.replace(&format!("{{{name}}}"), value);
        }
        let body = match &body {
            Value::Null => Vec::new(),
            body => serde_json::to_vec(body).unwrap(),
        };
        if !matches!(required_access, Certified | Open) {
            for secret in ["", "no-token"] {
                let (status, _) = platform.send(method, &path, secret, body.clone()).await;
                assert_eq!(status, 401, "unauthenticated: {method} {path}");
            }
        }
        for caller in &callers {
            let (status, text) = platform
                .send(method, &path, &caller.secret, body.clone())
                .await;
            let context = format!("{}: {method} {path} returned {status} {text}", caller.name);
            assert!(status < 500, "{context}");
            if caller.is_allowed(required_access) {
                assert!(status != 401 && status != 403, "{context}");
                // Allow 404 for DELETE, because an earlier authorized caller may have deleted the resource.
                let is_gone = method == "DELETE" || is_missing(template);
                assert!(status != 404 || is_gone, "{context}");
            } else if required_access == Certified {
                assert!(status >= 400, "{context}");
            } else {
                let is_rejected = status == 403 || status == 404 && !is_missing(template);
                assert!(is_rejected, "{context}");
                assert!(!text.contains("gateway or above"), "{context}");
            }
            let is_other_tenant = caller.tenant != "nlp" && caller.role != PlatformAdmin;
            let leaks = |text: &str, private: &str| text.to_lowercase().contains(private);
            if status < 300 && method == "GET" && is_other_tenant {
                assert!(!leaks(&text, PRIVATE), "{context}");
                assert!(!leaks(&text, &resources["token"]), "{context}");
            }
            if method == "GET" && (is_other_tenant || caller.role == Viewer) {
                assert!(!leaks(&text, ENV_VALUE), "{context}");
            }
        }
    }
}
