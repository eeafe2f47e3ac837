//! Access rows for runs, pipelines and schedules.

use super::row::{AccessRow, none};
use coordinator_api::server::operations::Access::{Anyone, OwnRun, Owner, Tenant};
use platform_spec::Role::{Member, PlatformAdmin, Viewer};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    let spec = json!({"name": "x", "command": ["true"], "tags": {"team": "nlp"}});
    let step = json!({"pipeline": "p", "function": "f", "name": "f", "key": "k", "code": "c", "command": ["true"]});
    let decision = json!({"pipeline": "p", "model": "churn", "version": 1});
    let triggers = json!({"after_pipeline": "other", "time_zone": "UTC", "most_failures": 3});
    let nlp_spec =
        json!({"name": "x", "command": ["true"], "tags": {"team": "a"}, "tenant": "nlp"});
    let schedule = json!({"spec": nlp_spec, "triggers": triggers, "dry_run": true});
    let (one_schedule, in_nlp) = ("/v1/schedules/{schedule}", "?tenant=nlp");
    vec![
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
        (
            "GET",
            "/v1/runs/{run}/logs/lines",
            "",
            none(),
            Tenant(Viewer),
        ),
        ("POST", "/v1/runs/{run}/enter", "", none(), Owner),
        (
            "POST",
            "/v1/runs/{run}/update",
            "",
            json!({"priority": 1, "dry_run": true}),
            Owner,
        ),
        (
            "POST",
            "/v1/runs/{run}/hold",
            "",
            json!({"dry_run": true}),
            Owner,
        ),
        (
            "POST",
            "/v1/runs/{run}/release",
            "",
            json!({"dry_run": true}),
            Owner,
        ),
        (
            "POST",
            "/v1/arrays/{array}/update",
            "",
            json!({"priority": 1, "dry_run": true}),
            Owner,
        ),
        (
            "POST",
            "/v1/arrays/{array}/hold",
            "",
            json!({"dry_run": true}),
            Owner,
        ),
        (
            "POST",
            "/v1/arrays/{array}/release",
            "",
            json!({"dry_run": true}),
            Owner,
        ),
        ("POST", "/v1/runs/{run}/outputs", "", none(), Owner),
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
        (
            "GET",
            "/v1/pipelines/{run}/cache",
            "?key=k",
            none(),
            Tenant(Viewer),
        ),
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
        ("GET", "/v1/queue", "", none(), Anyone(Viewer)),
    ]
}
