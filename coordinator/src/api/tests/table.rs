//! Every operation with a request for it, and who may call it.

use super::platform::Caller;
use crate::api::routing::Access::{
    self, Anyone, Certified, Gateways, Open, OwnRun, Owner, Tenant, User,
};
use coordinator_core::model::Role::{self, Member, PlatformAdmin, TenantAdmin, Viewer};
use serde_json::{Value, json};

/// Method, path, query, body, and who may call it.
pub type Line = (&'static str, &'static str, &'static str, Value, Access);

pub fn table(policy: &Value) -> Vec<Line> {
    let none = || Value::Null;
    let dry = || json!({"dry_run": true});
    let spec = json!({"name": "x", "command": ["true"], "tags": {"team": "nlp"}});
    let device = || json!({"device": "0", "dry_run": true});
    let budget = json!({
        "tenant": "nlp", "amount_micro": 1, "period": "month", "warn_at_percent": 80, "stop": false, "dry_run": true,
    });
    let change = |change: Value| {
        let mut body = dry();
        body.as_object_mut()
            .unwrap()
            .extend(change.as_object().unwrap().clone());
        body
    };
    let step = json!({"pipeline": "p", "function": "f", "name": "f", "key": "k", "code": "c", "command": ["true"]});
    let decision = json!({"pipeline": "p", "model": "churn", "version": 1});
    let triggers = json!({"after_pipeline": "other", "time_zone": "UTC", "most_failures": 3});
    let of_nlp = json!({"name": "x", "command": ["true"], "tags": {"team": "a"}, "tenant": "nlp"});
    let schedule = json!({"spec": of_nlp, "triggers": triggers, "dry_run": true});
    let (one_schedule, in_nlp) = ("/v1/schedules/{schedule}", "?tenant=nlp");
    vec![
        ("GET", "/healthz", "", none(), Open),
        ("GET", "/metrics", "", none(), Anyone(Viewer)),
        ("GET", "/v1/openapi.json", "", none(), Anyone(Viewer)),
        ("GET", "/v1/whoami", "", none(), Anyone(Viewer)),
        ("GET", "/v1/runs", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/runs",
            "",
            json!({"spec": spec, "dry_run": true}),
            Anyone(Member),
        ),
        (
            "POST",
            "/v1/runs",
            "",
            json!({"spec": {"name": "x", "command": ["true"], "tags": {"team": "a"}, "tenant": "nlp"}, "dry_run": true}),
            Tenant(Member),
        ),
        ("GET", "/v1/runs/{run}", "", none(), Tenant(Viewer)),
        ("GET", "/v1/runs/{run}/explain", "", none(), Tenant(Viewer)),
        (
            "GET",
            "/v1/runs/{run}/decisions",
            "",
            none(),
            Tenant(Viewer),
        ),
        ("GET", "/v1/runs/{run}/watch", "", none(), Tenant(Viewer)),
        ("GET", "/v1/runs/{run}/logs", "", none(), Tenant(Viewer)),
        ("POST", "/v1/runs/{run}/enter", "", none(), Owner),
        (
            "POST",
            "/v1/runs/{run}/justify",
            "",
            json!({"reason": "", "dry_run": true}),
            Owner,
        ),
        ("GET", "/v1/decisions", "", none(), Anyone(Viewer)),
        (
            "GET",
            "/v1/decisions/{decision}/replay",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/arrays/{array}", "", none(), Tenant(Viewer)),
        (
            "GET",
            "/v1/arrays/{array}/watch",
            "",
            none(),
            Tenant(Viewer),
        ),
        ("GET", "/v1/pipelines", "", none(), Anyone(Viewer)),
        ("GET", "/v1/pipelines/{run}", "", none(), Tenant(Viewer)),
        ("POST", "/v1/pipelines/{run}/steps", "", step, OwnRun),
        (
            "GET",
            "/v1/pipelines/{run}/ended",
            "?among={run}",
            none(),
            Tenant(Viewer),
        ),
        (
            "POST",
            "/v1/pipelines/{run}/decisions",
            "",
            decision,
            OwnRun,
        ),
        (
            "GET",
            "/v1/models/{model}/lineage",
            "",
            none(),
            Tenant(Viewer),
        ),
        ("GET", "/v1/alerts", "", none(), Anyone(Viewer)),
        ("GET", "/v1/schedules", "", none(), Anyone(Viewer)),
        ("GET", one_schedule, in_nlp, none(), Tenant(Viewer)),
        ("PUT", one_schedule, "", schedule, Owner),
        (
            "POST",
            "/v1/schedules/{schedule}/{action}",
            in_nlp,
            json!({}),
            Owner,
        ),
        ("DELETE", one_schedule, in_nlp, none(), Owner),
        ("GET", "/v1/nodes", "", none(), Anyone(Viewer)),
        ("GET", "/v1/nodes/{node}", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/nodes/{node}/cordon",
            "",
            dry(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/nodes/{node}/uncordon",
            "",
            dry(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/nodes/{node}/drain",
            "",
            dry(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/nodes/{node}/quarantine",
            "",
            device(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/nodes/{node}/release",
            "",
            device(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/nodes/{node}/give-up",
            "",
            dry(),
            Anyone(PlatformAdmin),
        ),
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
            "/v1/quotas",
            "",
            json!({"tenant": "nlp", "pool": "default", "gpu_milli": 0, "dry_run": true}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/pools", "", none(), Anyone(Viewer)),
        (
            "PUT",
            "/v1/pools/{pool}",
            "",
            json!({"description": "x"}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/policy", "", none(), Anyone(Viewer)),
        (
            "PUT",
            "/v1/policy",
            "",
            policy.clone(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/policy/test",
            "",
            json!({"policy": policy, "since_us": 0}),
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
        ("GET", "/v1/cluster", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/cluster/tokens",
            "",
            json!({"role": "coordinator"}),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/cluster/leader",
            "",
            json!({"coordinator": 9}),
            Anyone(PlatformAdmin),
        ),
        (
            "GET",
            "/v1/cluster/snapshot",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/cluster/coordinators/{id}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/cluster/agents/{node}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/cost", "?by=run", none(), Anyone(Viewer)),
        ("GET", "/v1/adoption", "", none(), Anyone(PlatformAdmin)),
        ("GET", "/v1/audit", "", none(), Anyone(Viewer)),
        (
            "GET",
            "/v1/history",
            "?since_us=0&until_us=1",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "GET",
            "/v1/history/frame",
            "?since_us=0",
            none(),
            Anyone(PlatformAdmin),
        ),
        ("POST", "/v1/login", "", none(), Anyone(Viewer)),
        ("POST", "/v1/session/codes", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/invitations",
            "",
            json!({}),
            Anyone(TenantAdmin),
        ),
        ("GET", "/v1/tokens", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/tokens",
            "",
            json!({"user": "new", "tenant": "nlp", "role": "viewer"}),
            Anyone(PlatformAdmin),
        ),
        ("DELETE", "/v1/tokens/{token}", "", none(), User),
        ("GET", "/v1/tracking", "", none(), Anyone(Viewer)),
        ("GET", "/v1/tracking/{run}", "", none(), Tenant(Viewer)),
        (
            "GET",
            "/v1/tracking/{run}/metrics",
            "?key=loss",
            none(),
            Tenant(Viewer),
        ),
        (
            "POST",
            "/v1/tracking/{run}/journal",
            "?writer=w-0000000000000002",
            none(),
            Owner,
        ),
        ("GET", "/v1/tracking/{outside}", "", none(), User),
        (
            "POST",
            "/v1/tracking/{outside}/journal",
            "?writer=w-0000000000000002",
            none(),
            User,
        ),
        ("GET", "/v1/models", "", none(), Anyone(Viewer)),
        ("GET", "/v1/models/{name}", "", none(), Anyone(Viewer)),
        ("GET", "/v1/blobs/{sha256}", "", none(), Tenant(Viewer)),
        ("HEAD", "/v1/blobs/{sha256}", "", none(), Tenant(Viewer)),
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
        ("POST", "/v1/deployments/{model}/pause", "", dry(), Owner),
        ("POST", "/v1/deployments/{model}/resume", "", dry(), Owner),
        ("POST", "/v1/deployments/{model}/stop", "", dry(), Owner),
        ("GET", "/v1/approvals", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/approvals/{model}/{version}",
            "",
            json!({"digest": "", "agrees": true}),
            Tenant(TenantAdmin),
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
        ("GET", "/v1/authority", "", none(), Open),
        ("POST", "/v1/session", "", json!({}), Open),
        ("DELETE", "/v1/session", "", none(), Open),
        (
            "POST",
            "/v1/invitations/accept",
            "",
            json!({"invitation": "", "user": "new"}),
            Open,
        ),
        (
            "POST",
            "/v1/join",
            "",
            json!({"secret": "", "certificate_request": "", "feature_level": 1}),
            Open,
        ),
        (
            "POST",
            "/v1/certificates",
            "",
            json!({"certificate_request": ""}),
            Certified,
        ),
        (
            "PUT",
            "/v1/cluster/self",
            "",
            json!({"address": "a:1", "feature_level": 1}),
            Certified,
        ),
        // These end or remove what the others read, so they come last.
        ("PUT", "/v1/blobs/{sha256}", "", none(), Anyone(Member)),
        ("POST", "/v1/runs/{run}/cancel", "", json!({}), Owner),
        ("POST", "/v1/arrays/{array}/cancel", "", json!({}), Owner),
        (
            "DELETE",
            "/v1/tenants/{tenant}/secrets/{secret}",
            "",
            none(),
            Tenant(Member),
        ),
        (
            "DELETE",
            "/v1/tenants/{tenant}/exceptions/{exception}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/budgets/{budget}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
    ]
}

impl Caller {
    pub fn may(&self, whose: Access) -> bool {
        let is_of_tenant = self.tenant == "nlp" || self.role == PlatformAdmin;
        match whose {
            Anyone(lowest) => self.role.includes(lowest),
            Tenant(lowest) => is_of_tenant && self.role.includes(lowest),
            Owner => is_of_tenant && (self.name == "owner" || self.role.includes(TenantAdmin)),
            User => self.name == "owner" || self.role == PlatformAdmin,
            Gateways => self.role == Role::Gateway,
            Certified | OwnRun => false,
            Open => true,
        }
    }
}
