//! Access rights: every operation, called by every role, in the tenant of the thing concerned and in another one. An
//! operation without a line in the table fails, and so does a response that shows data of another tenant.

use super::table::table;
use crate::harness::{PRIVATE, Platform, VALUE};
use coordinator_api::routes::builder::Access::{Certified, Open};
use coordinator_api::routes::table;
use platform_spec::Role::{self, Member, PlatformAdmin, TenantAdmin, Viewer};
use serde_json::Value;
use std::collections::BTreeMap;

/// Paths whose things do not exist here, because there is no agent, no cluster and no mail server. Callers
/// without the right are refused all the same.
fn is_missing(path: &str) -> bool {
    let missing = [
        "/nodes/",
        "/channels/",
        "/cluster",
        "/decisions/",
        "/routes/",
        "/metrics",
        "/authority",
        "/join",
        "/invitations/accept",
    ];
    let is_of = |part: &&str| path.contains(*part);
    missing.iter().any(is_of) && !path.contains("/tracking/")
}

/// A path without the names of its parameters.
pub fn shape(path: &str) -> String {
    let parts = path.split('/');
    let shape = parts.map(|part| if part.starts_with('{') { "*" } else { part });
    shape.collect::<Vec<_>>().join("/")
}

const CHANGES: &str = "/v1/deployments/*/";

#[test]
fn the_table_says_of_every_operation_what_its_description_says() {
    let mut lines = BTreeMap::new();
    for (method, path, _, _, whose) in table(&Value::Null) {
        let path = shape(path);
        // One operation is all that is done to a deployment.
        let is_change = method == "POST" && path.starts_with(CHANGES);
        let path = if is_change {
            format!("{CHANGES}*")
        } else {
            path
        };
        // Further lines are of things for which something else holds.
        lines.entry((method, path)).or_insert(whose);
    }
    for (operation, _) in table::all() {
        let told = lines.get(&(operation.method, shape(operation.path)));
        let (id, access) = (operation.id, operation.access);
        assert_eq!(told, Some(&access), "say in table() who may: {id}");
    }
}

#[tokio::test]
async fn each_role_may_do_its_own_and_reads_nothing_of_other_tenants() {
    let platform = Platform::start().await;
    let admin = platform.coordinator.admin_token.clone().unwrap();
    let owner = platform.owner_in_nlp().await;
    let things = platform.fill(&owner).await;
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
        // Has the same user name as the owner.
        platform
            .caller("namesake", "ada", "vision", TenantAdmin)
            .await,
        platform
            .caller("gateway", "gateway", "default", Role::Gateway)
            .await,
        platform
            .caller("agent", "agent", "default", Role::Agent)
            .await,
        platform
            .caller("platform administrator", "root", "default", PlatformAdmin)
            .await,
    ];
    for (method, template, query, body, whose) in table(&policy) {
        let mut path = format!("{template}{query}");
        for (name, value) in &things {
            path = path.replace(&format!("{{{name}}}"), value);
        }
        let body = match &body {
            Value::Null => Vec::new(),
            body => serde_json::to_vec(body).unwrap(),
        };
        if !matches!(whose, Certified | Open) {
            for secret in ["", "no-token"] {
                let (status, _) = platform.send(method, &path, secret, body.clone()).await;
                assert_eq!(status, 401, "nobody: {method} {path}");
            }
        }
        for caller in &callers {
            let (status, text) = platform
                .send(method, &path, &caller.secret, body.clone())
                .await;
            let told = format!("{}: {method} {path} answered {status} {text}", caller.name);
            assert!(status < 500, "{told}");
            if caller.may(whose) {
                assert!(status != 401 && status != 403, "{told}");
                // Another caller with the right has removed it before.
                let is_gone = method == "DELETE" || is_missing(template);
                assert!(status != 404 || is_gone, "{told}");
            } else if whose == Certified {
                assert!(status >= 400, "{told}");
            } else {
                let is_refused = status == 403 || status == 404 && !is_missing(template);
                assert!(is_refused, "{told}");
            }
            let is_stranger = caller.tenant != "nlp" && caller.role != PlatformAdmin;
            let tells = |text: &str, private: &str| text.to_lowercase().contains(private);
            if status < 300 && method == "GET" && is_stranger {
                assert!(!tells(&text, PRIVATE), "{told}");
                assert!(!tells(&text, &things["token"]), "{told}");
            }
            if method == "GET" && (is_stranger || caller.role == Viewer) {
                assert!(!tells(&text, VALUE), "{told}");
            }
        }
    }
}
