//! Idle timeout for request bodies. There is no total deadline, so large uploads can take as long as they need.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt as _;
use std::time::Duration;

const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Middleware that applies the idle timeout. Not suitable for interactive streams.
pub async fn enforce(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    next.run(request.map(|body| with_idle_timeout(body, IDLE_TIMEOUT)))
        .await
}

/// Wraps `body` so that it fails if no chunk arrives within `timeout`.
fn with_idle_timeout(body: Body, timeout: Duration) -> Body {
    let chunks = tokio_stream::StreamExt::timeout(body.into_data_stream(), timeout);
    Body::from_stream(chunks.map(|chunk| match chunk {
        Ok(chunk) => chunk.map_err(axum::BoxError::from),
        Err(elapsed) => Err(axum::BoxError::from(elapsed)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use bytes::Bytes;
    use futures::stream;

    #[tokio::test]
    async fn request_body_times_out_only_when_data_stops_arriving() {
        let chunks =
            || stream::iter(["a", "b"].map(|chunk| Ok::<_, axum::Error>(Bytes::from(chunk))));
        let active = with_idle_timeout(Body::from_stream(chunks()), IDLE_TIMEOUT);
        assert_eq!(to_bytes(active, usize::MAX).await.unwrap(), "ab");
        let stalled = Body::from_stream(chunks().chain(stream::pending()));
        let stalled = with_idle_timeout(stalled, Duration::from_millis(1));
        assert!(to_bytes(stalled, usize::MAX).await.is_err());
    }
}
