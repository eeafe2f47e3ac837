//! Access rows for logins, tokens, people and the audit log.

use super::row::{AccessRow, none};
use coordinator_api::server::operations::Access::{Anyone, Open, Owner, Tenant};
use platform_spec::Role::{PlatformAdmin, TenantAdmin, Viewer};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    vec![
        ("GET", "/v1/users", "", none(), Anyone(Viewer)),
        ("GET", "/v1/whoami", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/people",
            "",
            json!({"people": [{"user": "eng-01"}]}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/people", "", none(), Anyone(PlatformAdmin)),
        (
            "GET",
            "/v1/people/{engineer}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "DELETE",
            "/v1/people/{engineer}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
        (
            "PUT",
            "/v1/people/{user}/tenants/{tenant}",
            "",
            json!({"role": "viewer", "home": "vision", "dry_run": true}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/whoami/record", "", none(), Anyone(Viewer)),
        ("GET", "/v1/audit", "", none(), Anyone(Viewer)),
        ("POST", "/v1/login", "", none(), Anyone(Viewer)),
        ("POST", "/v1/session/codes", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/invitations",
            "",
            json!({}),
            Anyone(TenantAdmin),
        ),
        ("GET", "/v1/sso/options", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/sso/test",
            "",
            json!({"ticket": ""}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/accounts", "", none(), Anyone(PlatformAdmin)),
        (
            "POST",
            "/v1/accounts/link",
            "",
            json!({"user": "ada", "subject": "1"}),
            Anyone(PlatformAdmin),
        ),
        (
            "POST",
            "/v1/accounts/revoke",
            "",
            json!({"user": ""}),
            Anyone(PlatformAdmin),
        ),
        ("GET", "/v1/tokens", "", none(), Anyone(Viewer)),
        (
            "POST",
            "/v1/tokens",
            "",
            json!({"user": "new", "tenant": "nlp", "role": "viewer"}),
            Tenant(Viewer),
        ),
        ("GET", "/v1/tokens/{token}", "", none(), Owner),
        ("POST", "/v1/tokens/{token}/renew", "", json!({}), Owner),
        ("DELETE", "/v1/tokens/{token}", "", none(), Owner),
        (
            "DELETE",
            "/v1/people/{user}/access",
            "?tenant=nlp&dry_run=true",
            none(),
            Tenant(TenantAdmin),
        ),
        ("POST", "/v1/session", "", json!({}), Open),
        ("DELETE", "/v1/session", "", none(), Open),
        ("GET", "/v1/sign-on", "", none(), Open),
        ("GET", "/v1/sign-on/start", "", none(), Open),
        ("GET", "/v1/sign-on/callback", "", none(), Open),
        ("POST", "/v1/sign-on/logins", "", json!({}), Open),
        (
            "POST",
            "/v1/sign-on/tokens",
            "",
            json!({"ticket": ""}),
            Open,
        ),
        (
            "POST",
            "/v1/invitations/accept",
            "",
            json!({"invitation": "", "user": "new"}),
            Open,
        ),
    ]
}
