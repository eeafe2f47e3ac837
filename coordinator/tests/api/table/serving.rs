//! Access rows for deployments and gateways.

use super::row::{AccessRow, change, dry, none};
use coordinator_api::server::operations::Access::{Anyone, Gateways, Owner, Tenant};
use platform_spec::Role::{TenantAdmin, Viewer};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    vec![
        ("GET", "/v1/deployments", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/deployments",
            "",
            json!({"model": "churn", "version": 1, "production": true, "dry_run": true}),
            Owner,
        ),
        ("GET", "/v1/deployments/{model}", "", none(), Tenant(Viewer)),
        (
            "GET",
            "/v1/deployments/{model}/watch",
            "",
            none(),
            Tenant(Viewer),
        ),
        (
            "GET",
            "/v1/deployments/{model}/traffic",
            "",
            none(),
            Tenant(Viewer),
        ),
        (
            "POST",
            "/v1/deployments/{model}/scale",
            "",
            change(json!({"replicas": 2})),
            Owner,
        ),
        (
            "POST",
            "/v1/deployments/{model}/shadow",
            "",
            change(json!({"version": 1})),
            Owner,
        ),
        (
            "GET",
            "/v1/deployments/{model}/tokens",
            "",
            none(),
            Tenant(Viewer),
        ),
        (
            "POST",
            "/v1/deployments/{model}/limits",
            "",
            json!({"scope": {"kind": "each_caller"}, "tokens_per_minute": 1, "dry_run": true}),
            Owner,
        ),
        ("POST", "/v1/deployments/{model}/pause", "", dry(), Owner),
        ("POST", "/v1/deployments/{model}/resume", "", dry(), Owner),
        ("POST", "/v1/deployments/{model}/stop", "", dry(), Owner),
        (
            "POST",
            "/v1/deployments/{model}/invoke",
            "",
            none(),
            Tenant(Viewer),
        ),
        ("GET", "/v1/approvals", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/approvals/{model}/{version}",
            "",
            json!({"digest": "", "agrees": true}),
            Tenant(TenantAdmin),
        ),
        (
            "POST",
            "/v1/deployments/{model}/link",
            "",
            none(),
            Tenant(Viewer),
        ),
        (
            "POST",
            "/v1/routes/sessions",
            "",
            json!({"path": "/churn/", "secret": ""}),
            Gateways,
        ),
        (
            "POST",
            "/v1/routes/sessions/check",
            "",
            json!({"path": "/churn/", "secret": ""}),
            Gateways,
        ),
        ("GET", "/v1/routes", "", none(), Gateways),
        ("GET", "/v1/routes/replicas/{replica}", "", none(), Gateways),
        (
            "POST",
            "/v1/traffic",
            "",
            json!({"gateway": "g", "url": "http://127.0.0.1:9", "routes": 0, "versions": []}),
            Gateways,
        ),
        (
            "POST",
            "/v1/routes/certificate",
            "",
            json!({"certificate_request": ""}),
            Gateways,
        ),
    ]
}
