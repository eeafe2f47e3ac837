//! Type-erased versions of the `axum::routing` method routers, which reduce compile time.
//!
//! axum wraps each handler in generic services, and for every method of those services the compiler rechecks that the
//! handler's future is `Send`. With over 200 handlers, these checks took more than half of this crate's compile time.

use super::app::App;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter};
use futures::future::BoxFuture;
use std::sync::Arc;

type BoxedHandler = Arc<dyn Fn(Request, App) -> BoxFuture<'static, Response> + Send + Sync>;

/// Routes requests with `method` to `handler`. GET routes also serve HEAD.
pub fn on<T>(method: MethodFilter, handler: impl Handler<T, App>) -> MethodRouter<App> {
    let call = move |request, app| -> BoxFuture<'static, Response> {
        Box::pin(handler.clone().call(request, app))
    };
    on_erased(method, Arc::new(call))
}

fn on_erased(method: MethodFilter, call: BoxedHandler) -> MethodRouter<App> {
    axum::routing::on(method, move |State(app): State<App>, request: Request| {
        call(request, app)
    })
}

/// Handles GET and HEAD.
pub fn get<T>(handler: impl Handler<T, App>) -> MethodRouter<App> {
    on(MethodFilter::GET, handler)
}
