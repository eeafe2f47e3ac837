//! Wraps each group of routes in its middleware and body limit.

use super::table::{
    authenticated_routes, blob_routes, exec_routes, health_routes, local_routes, tokenless_routes,
};
use crate::agents::service::AgentServer;
use crate::monitoring::requests;
use crate::server::ExtraRoutes;
use crate::server::forwarding::{self, Forwarder};
use crate::server::{ApiError, App, auth, body_timeout, console, error};
use crate::support::friction;
use axum::extract::DefaultBodyLimit;
use axum::{Router, middleware};
use platform_proto::agent::agent_service_server::AgentServiceServer;
use std::sync::Arc;

/// Maximum JSON body size. It must fit a run submission (a few hundred KiB) and a batch of journal records (4 MiB).
const MAX_BODY_BYTES: usize = 8 * 1024 * 1024;

/// Maximum size of a message to an agent, matching the agent's limit. Must fit all of a node's run specs (256 KiB
/// each).
const MAX_SESSION_MESSAGE_BYTES: usize = 64 * 1024 * 1024;

/// Maximum body size without a bearer token: enough for a certificate request and its join token.
const MAX_CERTIFICATE_BYTES: usize = 64 * 1024;

/// Builds the complete router. `forwarder` is `None` on a standalone coordinator.
pub fn router(app: App, forwarder: Option<Forwarder>, extra: ExtraRoutes) -> Router {
    let authenticated = authenticated_routes()
        .into_router()
        .merge(extra.authenticated)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .merge(blob_routes().into_router())
        .layer(middleware::from_fn(body_timeout::enforce))
        .merge(exec_routes().into_router())
        .fallback(unknown_route)
        .layer(middleware::map_response(error::normalize_rejection))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            friction::count_rejections,
        ))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ));
    let local = local_routes()
        .into_router()
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ))
        .with_state(app.clone());
    let agents = AgentServiceServer::new(AgentServer::new(app.clone()))
        .max_decoding_message_size(MAX_BODY_BYTES)
        .max_encoding_message_size(MAX_SESSION_MESSAGE_BYTES);
    let tokenless = tokenless_routes()
        .into_router()
        .layer(DefaultBodyLimit::max(MAX_CERTIFICATE_BYTES))
        .layer(middleware::map_response(error::normalize_rejection));
    Router::new()
        .merge(tokenless.with_state(app.clone()))
        .merge(authenticated.with_state(app.clone()))
        .route_service("/platform.agent.v1.AgentService/{*method}", agents)
        .layer(middleware::from_fn_with_state(
            forwarder.map(Arc::new),
            forwarding::route_to_leader,
        ))
        .merge(local)
        .merge(health_routes().into_router().with_state(app.clone()))
        .merge(extra.public.with_state(app.clone()))
        .merge(console::router().with_state(app.clone()))
        .layer(middleware::from_fn_with_state(
            app,
            auth::mark_authenticated,
        ))
        .layer(middleware::from_fn(requests::record))
}

async fn unknown_route(request: axum::extract::Request) -> ApiError {
    ApiError::not_found(format!(
        "no API route matches {} {}",
        request.method(),
        request.uri().path()
    ))
}
