//! The operations of all features, grouped by the middleware that they need.

use super::openapi::document;
use crate::server::operations::Access::Anyone;
use crate::server::operations::{Describe, Operation, Routes, routes};
use crate::server::schema::{DescribeResponse, OperationSchemas};
use crate::{
    access, cluster, costs, datasets, deletion, monitoring, provisioning, runs, serving, support,
    tracking, workspaces,
};
use axum::http::header;
use axum::response::IntoResponse;
use platform_spec::Role::Viewer;
use serde_json::json;
use std::sync::LazyLock;

pub(super) use crate::monitoring::routes::health_routes;
pub(super) use crate::runs::routes::exec_routes;
pub(super) use crate::tracking::routes::blob_routes;

/// Operations that require a bearer token.
pub(super) fn authenticated_routes() -> Routes {
    tracking::routes::authenticated_routes()
        .merge(runs::routes::authenticated_routes())
        .merge(workspaces::routes::authenticated_routes())
        .merge(datasets::routes::authenticated_routes())
        .merge(deletion::routes::authenticated_routes())
        .merge(serving::routes::authenticated_routes())
        .merge(costs::routes::authenticated_routes())
        .merge(cluster::routes::authenticated_routes())
        .merge(access::routes::authenticated_routes())
        .merge(support::routes::authenticated_routes())
        .merge(monitoring::routes::authenticated_routes())
        .merge(provisioning::routes::authenticated_routes())
}

/// Operations that this process serves itself instead of forwarding them to the leader.
pub(super) fn local_routes() -> Routes {
    monitoring::routes::local_routes().merge(routes! {
        Monitoring:
        /// Read the OpenAPI document
        read_openapi = GET "/v1/openapi.json", Anyone(Viewer) => show_document;
    })
}

/// Operations without a bearer token. Their handlers check a certificate, join token, invitation or login.
pub(super) fn tokenless_routes() -> Routes {
    access::routes::tokenless_routes().merge(cluster::routes::tokenless_routes())
}

/// Returns every operation with the function that registers its types.
pub fn all() -> impl Iterator<Item = (Operation, Describe)> {
    let groups = [
        authenticated_routes(),
        exec_routes(),
        blob_routes(),
        local_routes(),
        health_routes(),
        tokenless_routes(),
    ];

    let mut operations = Vec::from_iter(groups.into_iter().flat_map(|routes| routes.operations));
    operations.sort_by_key(|(operation, _)| operation.subject);
    operations.into_iter()
}

async fn show_document() -> OpenApiDocument {
    OpenApiDocument
}

struct OpenApiDocument;

impl IntoResponse for OpenApiDocument {
    fn into_response(self) -> axum::response::Response {
        static TEXT: LazyLock<String> = LazyLock::new(|| document(all()).to_string());
        let media = [(header::CONTENT_TYPE, "application/json")];
        (media, TEXT.as_str()).into_response()
    }
}

impl DescribeResponse for OpenApiDocument {
    fn describe(types: &mut OperationSchemas<'_>) {
        let content = json!({"application/json": {"schema": {"type": "object"}}});
        types.respond("200", "An OpenAPI document.", content);
    }
}
