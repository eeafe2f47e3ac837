//! Counts and times API requests. No label contains text that a client chose, so the number of series is bounded.

use axum::extract::{MatchedPath, Request};
use axum::middleware::Next;
use axum::response::Response;
use platform_proto::http::FORWARDED_HEADER;
use std::time::Instant;

const METHODS: [&str; 6] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"];

/// Middleware that records a request's status, and the time until its response begins.
pub async fn record(request: Request, next: Next) -> Response {
    // The follower that forwarded the request counts it.
    if request.headers().contains_key(FORWARDED_HEADER) {
        return next.run(request).await;
    }
    let method = METHODS
        .into_iter()
        .find(|known| *known == request.method().as_str());
    let method = method.unwrap_or("other");
    let route = request.extensions().get::<MatchedPath>();
    let route = route.map_or("other", MatchedPath::as_str).to_owned();
    let started = Instant::now();
    let response = next.run(request).await;
    let status = response.status();
    // Rejections are fast, so they would hide slow responses. Anyone could also create a histogram for every route.
    if !status.is_client_error() {
        metrics::histogram!("coordinator_request_duration_seconds", "method" => method, "route" => route.clone())
            .record(started.elapsed());
    }
    let status = status.as_str().to_owned();
    metrics::counter!("coordinator_requests_total", "method" => method, "route" => route, "status" => status)
        .increment(1);
    response
}
