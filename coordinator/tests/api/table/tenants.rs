//! Access rows for tenants, quotas and costs.

use super::row::{AccessRow, change, none};
use coordinator_api::server::operations::Access::{Anyone, Tenant};
use platform_spec::Role::{Member, PlatformAdmin, TenantAdmin, Viewer};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    let budget = json!({
        "tenant": "nlp", "amount_micro": 1, "period": "month", "warn_at_percent": 80, "stop": false, "dry_run": true,
    });
    vec![
        ("GET", "/v1/tenants", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/tenants",
            "",
            json!({"name": "new"}),
            Anyone(PlatformAdmin),
        ),
        (
            "PUT",
            "/v1/tenants/{tenant}",
            "",
            change(json!({"weight": 2})),
            Anyone(PlatformAdmin),
        ),
        (
            "PUT",
            "/v1/tenants/{tenant}/exceptions/{exception}",
            "",
            json!({"reason": "a simulator writes beside its program"}),
            Anyone(PlatformAdmin),
        ),
        (
            "GET",
            "/v1/tenants/{tenant}/secrets",
            "",
            none(),
            Tenant(Member),
        ),
        (
            "PUT",
            "/v1/tenants/{tenant}/secrets/{secret}",
            "",
            json!({"value": "v"}),
            Tenant(Member),
        ),
        ("GET", "/v1/quotas", "", none(), Anyone(Viewer)),
        (
            "PUT",
            "/v1/quotas/limits",
            "",
            json!({"tenant": "nlp", "pool": "default", "per_user_gpu_milli": 0, "dry_run": true}),
            Tenant(TenantAdmin),
        ),
        // The role is checked before the tenant. The rows for nlp, which has no parent, follow.
        (
            "PUT",
            "/v1/quotas",
            "",
            json!({"tenant": "", "pool": "default"}),
            Anyone(TenantAdmin),
        ),
        (
            "POST",
            "/v1/quotas/preview",
            "",
            json!({"tenant": "", "pool": "default"}),
            Anyone(TenantAdmin),
        ),
        (
            "PUT",
            "/v1/quotas",
            "",
            json!({"tenant": "nlp", "pool": "default", "gpu_milli": 0, "dry_run": true}),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/quotas/preview",
            "",
            json!({"tenant": "nlp", "pool": "default", "gpu_milli": 0}),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/budgets/{budget}/preview",
            "",
            json!({}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/settings", "", none(), Anyone(PlatformAdmin)),
        (
            "PUT",
            "/v1/settings",
            "",
            json!({"toml": "policy.default_price = 7", "dry_run": true, "simulate": true}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/budgets", "", none(), Anyone(Viewer)),
        (
            "PUT",
            "/v1/budgets/{budget}",
            "",
            budget,
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/cost", "?by=run", none(), Anyone(Viewer)),
        ("GET", "/v1/cost/tags", "", none(), Anyone(Viewer)),
        (
            "GET",
            "/v1/gpu-history",
            "?by=tenant",
            none(),
            Anyone(Viewer),
        ),
        ("GET", "/v1/cost/waste", "?by=run", none(), Anyone(Viewer)),
        (
            "GET",
            "/v1/cost/export",
            "?month=2020-01",
            none(),
            Anyone(Viewer),
        ),
        (
            "GET",
            "/v1/cost/chargeback",
            "?month=2020-01",
            none(),
            Anyone(Viewer),
        ),
        ("GET", "/v1/prices", "", none(), Anyone(Viewer)),
        ("GET", "/v1/time-zone", "", none(), Anyone(Viewer)),
    ]
}
