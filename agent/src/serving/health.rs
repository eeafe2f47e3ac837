//! The readiness probe of a service or workspace.

use super::bridge::Bridge;
use super::liveness::{check_not_stopped, status_error, timeout_error};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt as _, Empty};
use hyper::body::Bytes;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use std::io;
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// Longer than a model's, because many servers answer a probe only between two requests.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) async fn probe(bridge: &Bridge, is_ready: bool) -> io::Result<()> {
    let launch = &bridge.attempt.assignment.workload.launch;
    // A busy workspace stays reachable: no other replica could take its requests.
    if is_ready && launch.workspace.is_some() {
        return bridge.connect().await.map(drop);
    }
    let health = launch.http.as_ref().and_then(|http| http.health.as_deref());
    let path = health.unwrap_or("/");
    if let Some(process) = bridge.listening_process().await {
        check_not_stopped(path, &process)?;
    }

    let status = timeout(PROBE_TIMEOUT, get(bridge, path))
        .await
        .map_err(|_| timeout_error(path, PROBE_TIMEOUT))??;
    if !is_healthy(status, health.is_some()) {
        return Err(status_error(path, status));
    }
    Ok(())
}

/// Without a health path, a client error is accepted, because many APIs have no route for `/`.
fn is_healthy(status: StatusCode, has_health_path: bool) -> bool {
    status < StatusCode::BAD_REQUEST || (status.is_client_error() && !has_health_path)
}

async fn get(bridge: &Bridge, path: &str) -> io::Result<StatusCode> {
    let failed = |error: hyper::Error| io::Error::other(format!("GET {path} failed: {error}"));
    let request = Request::get(path)
        .header(header::HOST, "localhost")
        .header(header::USER_AGENT, "platform-probe")
        .body(Empty::<Bytes>::new())
        .map_err(io::Error::other)?;
    let stream = bridge
        .connect()
        .await
        .map_err(|error| io::Error::new(error.kind(), format!("GET {path} failed: {error}")))?;
    let (mut sender, connection) = handshake(TokioIo::new(stream)).await.map_err(failed)?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let (head, mut body) = sender
        .send_request(request)
        .await
        .map_err(failed)?
        .into_parts();
    // Read the body, or the server would log a broken connection for every probe.
    let _ = timeout(BODY_TIMEOUT, async {
        while let Some(Ok(_)) = body.frame().await {}
    })
    .await;
    Ok(head.status)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_error_is_never_healthy() {
        for (status, expected) in [
            (StatusCode::FOUND, [true, true]),
            (StatusCode::NOT_FOUND, [true, false]),
            (StatusCode::INTERNAL_SERVER_ERROR, [false, false]),
        ] {
            assert_eq!(
                [false, true].map(|has_path| is_healthy(status, has_path)),
                expected,
                "{status}"
            );
        }
    }
}
