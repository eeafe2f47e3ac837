//! Timeouts for PostgreSQL statements and connections.

use std::io;
use std::time::Duration;

/// After so long without an answer to one statement a PostgreSQL counts as gone: a network that swallows
/// packets is otherwise noticed after a quarter of an hour. A writer may have to wait for another
/// coordinator's transaction, which takes a second at most.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);

/// Bounds the wait for PostgreSQL. The driver's futures are large, and an unoptimised build copies a future into the stack
/// frame of every caller, so they are boxed here.
pub(crate) fn answered<T>(
    answer: impl Future<Output = Result<T, sqlx::Error>>,
) -> impl Future<Output = Result<T, sqlx::Error>> {
    within(ANSWER_WITHIN, Box::pin(answer))
}

pub(crate) async fn within<T>(
    bound: Duration,
    answer: impl Future<Output = Result<T, sqlx::Error>>,
) -> Result<T, sqlx::Error> {
    tokio::time::timeout(bound, answer)
        .await
        .unwrap_or_else(|_| Err(no_answer(bound)))
}

pub(crate) fn no_answer(bound: Duration) -> sqlx::Error {
    let why = format!("no answer within {bound:?}");
    io::Error::new(io::ErrorKind::TimedOut, why).into()
}
