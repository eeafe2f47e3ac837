//! Access rows for help, notifications and adoption.

use super::row::{AccessRow, change, none};
use coordinator_api::server::operations::Access::{Anyone, Tenant, User};
use platform_spec::Role::{PlatformAdmin, Viewer};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    let (channel, team_query) = ("/v1/notifications/channels/{channel}", "?owner=team");
    let (channels, test) = (
        "/v1/notifications/channels",
        "/v1/notifications/channels/{channel}/test",
    );
    let mailbox = || json!({"kind": "email", "address": "ada@example.com"});
    let mail_server = "/v1/notifications/mail-server";
    let no_server = json!({"host": "", "security": "tls", "from": ""});
    let (networks, network) = (
        "/v1/notifications/networks",
        json!({"network": "10.2.0.0/16", "allowed": true}),
    );
    let admins = Anyone(PlatformAdmin);
    vec![
        ("GET", "/v1/alerts", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/help",
            "",
            change(json!({"question": "why"})),
            Anyone(Viewer),
        ),
        (
            "POST",
            "/v1/help",
            "",
            change(json!({"question": "why", "run": "run-1"})),
            Tenant(Viewer),
        ),
        ("GET", "/v1/help", "", none(), Anyone(Viewer)),
        ("GET", "/v1/help/{request}", "", none(), User),
        ("POST", "/v1/help/{request}/close", "", json!({}), User),
        ("GET", "/v1/buddies", "", none(), Anyone(Viewer)),
        (
            "PUT",
            "/v1/buddies/{user}",
            "",
            json!({"buddy": "bob"}),
            Anyone(PlatformAdmin),
        ),
        (
            "PUT",
            "/v1/volunteers/{user}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/volunteers/{user}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/calendar", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/calendar",
            "",
            json!({"kind": "tip", "title": "x", "start": "now", "duration_ms": 600_000}),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/calendar/notice",
            "",
            json!({"place": "console"}),
            Anyone(Viewer),
        ),
        (
            "DELETE",
            "/v1/calendar/{event}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/friction", "", none(), Anyone(PlatformAdmin)),
        (
            "POST",
            "/v1/friction",
            "",
            json!({"events": []}),
            Anyone(Viewer),
        ),
        (
            "PUT",
            "/v1/friction/counting",
            "",
            json!({"on": true}),
            Anyone(PlatformAdmin),
        ),
        ("GET", channels, "", none(), Anyone(Viewer)),
        ("GET", channels, "?all=true", none(), admins),
        ("PUT", channel, "", mailbox(), Anyone(Viewer)),
        ("PUT", channel, team_query, mailbox(), admins),
        ("GET", channel, "", none(), Anyone(Viewer)),
        ("GET", channel, "?owner=ana@nlp", none(), admins),
        ("POST", test, "", none(), Anyone(Viewer)),
        ("POST", test, team_query, none(), admins),
        ("DELETE", channel, "", none(), Anyone(Viewer)),
        ("DELETE", channel, team_query, none(), admins),
        ("GET", "/v1/notifications/settings", "", none(), admins),
        ("PUT", mail_server, "", no_server, admins),
        ("DELETE", mail_server, "", none(), admins),
        ("POST", networks, "", network, admins),
        ("GET", "/v1/adoption", "", none(), Anyone(PlatformAdmin)),
        (
            "GET",
            "/v1/adoption/report",
            "?week=this",
            none(),
            Anyone(Viewer),
        ),
        (
            "GET",
            "/v1/adoption/report",
            "?quarter=this",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/adoption/notes",
            "",
            json!({"kind": "help", "count": 1}),
            Anyone(PlatformAdmin),
        ),
        (
            "GET",
            "/v1/adoption/notes",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/adoption/notes/{note}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
    ]
}
