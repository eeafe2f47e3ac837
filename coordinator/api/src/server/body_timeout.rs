//! Gives up requests whose body stands still. A slow one may take as long as it needs, such as a large upload.

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures::StreamExt as _;
use std::time::Duration;

/// No more than this between two pieces of a body.
const PAUSE: Duration = Duration::from_secs(60);

/// Middleware of all routes whose callers have nothing to wait for while they send.
pub async fn give_up(request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }
    next.run(request.map(|body| moving(body, PAUSE))).await
}

/// The same body, which breaks off when nothing of it comes for so long.
fn moving(body: Body, pause: Duration) -> Body {
    let pieces = tokio_stream::StreamExt::timeout(body.into_data_stream(), pause);
    Body::from_stream(pieces.map(|piece| match piece {
        Ok(piece) => piece.map_err(axum::BoxError::from),
        Err(late) => Err(axum::BoxError::from(late)),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::body::to_bytes;
    use bytes::Bytes;
    use futures::stream;

    #[tokio::test]
    async fn a_body_that_stands_still_breaks_off_and_one_that_moves_arrives_whole() {
        let pieces =
            || stream::iter(["a", "b"].map(|piece| Ok::<_, axum::Error>(Bytes::from(piece))));
        let moves = moving(Body::from_stream(pieces()), PAUSE);
        assert_eq!(to_bytes(moves, usize::MAX).await.unwrap(), "ab");
        let stands_still = Body::from_stream(pieces().chain(stream::pending()));
        let stands_still = moving(stands_still, Duration::from_millis(1));
        assert!(to_bytes(stands_still, usize::MAX).await.is_err());
    }
}
