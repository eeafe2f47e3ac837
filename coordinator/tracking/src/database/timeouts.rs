//! Timeouts for PostgreSQL statements and connections.

use std::io;
use std::time::Duration;

/// Timeout for one PostgreSQL call. Without it, a network that drops packets is noticed only after about 15 minutes. A
/// normal wait for another coordinator's transaction takes at most a second.
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);

/// Applies `QUERY_TIMEOUT` to a PostgreSQL call. Boxes the future, because sqlx's futures are large and an unoptimised
/// build copies them into the stack frame of every caller.
pub(crate) fn with_timeout<T>(
    future: impl Future<Output = Result<T, sqlx::Error>>,
) -> impl Future<Output = Result<T, sqlx::Error>> {
    timeout_after(QUERY_TIMEOUT, Box::pin(future))
}

pub(crate) async fn timeout_after<T>(
    timeout: Duration,
    future: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    tokio::time::timeout(timeout, future)
        .await
        .unwrap_or_else(|_| Err(timeout_error(timeout)))
}

pub(crate) fn timeout_error(timeout: Duration) -> sqlx::Error {
    let message = format!("timed out after {timeout:?}");
    io::Error::new(io::ErrorKind::TimedOut, message).into()
}
