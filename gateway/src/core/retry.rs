//! What may be asked of another replica after one has failed.

use http::Method;

/// How far a request got before its replica failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// No connection could be made.
    NoConnection,
    /// The replica's machine is up, but its agent does not listen, as during a restart.
    AgentDown,
    /// The connection closed before the replica had read the whole request.
    NotTaken,
    /// The replica refused it before it began: it starts, drains or has too much to do.
    Refused,
    /// It was taken, and the connection closed before an answer had come.
    NoAnswer,
    /// It was taken, and no answer came in time.
    Silent,
}

impl Failure {
    /// Whether the replica surely has not begun with the request.
    pub fn is_unprocessed(self) -> bool {
        matches!(
            self,
            Self::NoConnection | Self::AgentDown | Self::NotTaken | Self::Refused
        )
    }
}

/// Whether the same request may be sent to another replica. `whole`: all of it is still at hand.
///
/// A model may have side effects, so that only what surely was not begun is asked again; what only reads may
/// be asked twice. Whoever waited in vain has waited long enough.
pub fn is_retryable(method: &Method, is_buffered: bool, failure: Failure) -> bool {
    let is_read_only = *method == Method::GET || *method == Method::HEAD;
    is_buffered && (failure.is_unprocessed() || (is_read_only && failure == Failure::NoAnswer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retries_only_unprocessed_or_read_only_requests() {
        for (failure, retries_post, retries_get) in [
            (Failure::NoConnection, true, true),
            (Failure::NotTaken, true, true),
            (Failure::Refused, true, true),
            (Failure::NoAnswer, false, true),
            (Failure::Silent, false, false),
        ] {
            for (method, expected) in [
                (Method::POST, retries_post),
                (Method::PUT, retries_post),
                (Method::DELETE, retries_post),
                (Method::GET, retries_get),
                (Method::HEAD, retries_get),
            ] {
                assert_eq!(
                    is_retryable(&method, true, failure),
                    expected,
                    "{method} {failure:?}"
                );
                assert!(
                    !is_retryable(&method, false, failure),
                    "a streamed body cannot be retried"
                );
            }
        }
    }
}
