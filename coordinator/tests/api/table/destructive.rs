//! Access rows for the operations that overwrite, cancel or delete what other rows read.

use super::row::{AccessRow, none};
use coordinator_api::server::operations::Access::{Anyone, Owner, Tenant};
use platform_spec::Role::{Member, PlatformAdmin};
use serde_json::json;

pub fn rows() -> Vec<AccessRow> {
    vec![
        ("PUT", "/v1/blobs/{sha256}", "", none(), Anyone(Member)),
        ("POST", "/v1/runs/{run}/cancel", "", json!({}), Owner),
        (
            "DELETE",
            "/v1/volumes/{volume}",
            "",
            none(),
            Anyone(PlatformAdmin),
        ),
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
