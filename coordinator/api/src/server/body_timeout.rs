//! Gives up requests whose body stands still. A slow one may take as long as it needs, such as a large upload.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt as _;
use std::time::Duration;

/// No more than this between two pieces of a body.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Middleware of all routes whose callers have nothing to wait for while they send.
pub async fn enforce(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    next.run(request.map(|body| with_idle_timeout(body, IDLE_TIMEOUT)))
        .await
}

/// The same body, which breaks off when nothing of it comes for so long.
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
    async fn times_out_only_stalled_bodies() {
        let chunks =
            || stream::iter(["a", "b"].map(|chunk| Ok::<_, axum::Error>(Bytes::from(chunk))));
        let active = with_idle_timeout(Body::from_stream(chunks()), IDLE_TIMEOUT);
        assert_eq!(to_bytes(active, usize::MAX).await.unwrap(), "ab");
        let stalled = Body::from_stream(chunks().chain(stream::pending()));
        let stalled = with_idle_timeout(stalled, Duration::from_millis(1));
        assert!(to_bytes(stalled, usize::MAX).await.is_err());
    }
}
