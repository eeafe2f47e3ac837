//! Wraps each group of routes in its middleware and body limit.

use super::table::{of_blobs, of_health, of_process, of_visits, with_certificate, with_token};
use crate::cluster::agents;
use crate::server::forwarding::{self, PassingOn};
use crate::server::{ApiError, App, auth, body_timeout, console, error};
use crate::support::friction;
use axum::extract::DefaultBodyLimit;
use axum::{Router, middleware};
use platform_proto::agent::agent_service_server::AgentServiceServer;
use std::sync::Arc;

/// Largest JSON body. A submit is at most a few hundred KiB, a journal call 4 MiB.
const LARGEST_BODY_BYTES: usize = 8 * 1024 * 1024;

/// Largest message to an agent: everything that should run on a node full of runs, whose specs are up to
/// 256 KiB each. Agents take as much.
const LARGEST_SESSION_MESSAGE_BYTES: usize = 64 * 1024 * 1024;

/// A certificate request with its join token.
const LARGEST_CERTIFICATE_BYTES: usize = 64 * 1024;

/// Routes of another API that shares this one's port and middleware.
pub struct ExtraRoutes {
    /// Routes that need an access token.
    pub authenticated: Router<App>,
    /// Routes that anybody may call.
    pub public: Router<App>,
}

/// Every route. `passing_on` is absent on a standalone coordinator.
pub fn router(app: App, passing_on: Option<PassingOn>, extra: ExtraRoutes) -> Router {
    let authenticated = with_token()
        .into_router()
        .merge(extra.authenticated)
        .layer(DefaultBodyLimit::max(LARGEST_BODY_BYTES))
        .merge(of_blobs().into_router())
        .layer(middleware::from_fn(body_timeout::give_up))
        .merge(of_visits().into_router())
        .fallback(unknown_route)
        .layer(middleware::map_response(error::in_one_shape))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            friction::count_refusals,
        ))
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ));
    let own = of_process()
        .into_router()
        .layer(middleware::from_fn_with_state(
            app.clone(),
            auth::authenticate,
        ))
        .with_state(app.clone());
    let agents = AgentServiceServer::new(agents::Agents::new(app.clone()))
        .max_decoding_message_size(LARGEST_BODY_BYTES)
        .max_encoding_message_size(LARGEST_SESSION_MESSAGE_BYTES);
    let certified = with_certificate()
        .into_router()
        .layer(DefaultBodyLimit::max(LARGEST_CERTIFICATE_BYTES))
        .layer(middleware::map_response(error::in_one_shape));
    Router::new()
        .merge(certified.with_state(app.clone()))
        .merge(authenticated.with_state(app.clone()))
        .route_service("/platform.agent.v1.AgentService/{*method}", agents)
        .layer(middleware::from_fn_with_state(
            passing_on.map(Arc::new),
            forwarding::to_the_leader,
        ))
        .merge(own)
        .merge(of_health().into_router().with_state(app.clone()))
        .merge(extra.public.with_state(app.clone()))
        .merge(console::router().with_state(app.clone()))
        .layer(middleware::from_fn_with_state(app, auth::greet))
}

async fn unknown_route(request: axum::extract::Request) -> ApiError {
    ApiError::not_found(format!(
        "{} {} is not a route",
        request.method(),
        request.uri().path()
    ))
}
