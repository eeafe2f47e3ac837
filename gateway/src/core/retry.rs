//! Decides whether a failed request can be retried on another replica.

use http::Method;

/// How far a request got before its replica failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    NoConnection,
    /// The replica's machine is up, but its agent does not listen, as during a restart.
    AgentDown,
    /// The connection closed before the replica had read the entire request.
    NotTaken,
    /// The replica did not process the request, because it is starting, draining or overloaded.
    Refused,
    /// The request was delivered, but the connection closed before a response arrived.
    NoAnswer,
    /// The request was delivered, but the response timed out.
    Silent,
}

impl Failure {
    /// Returns whether the replica is known not to have started processing the request.
    pub fn is_unprocessed(self) -> bool {
        matches!(
            self,
            Self::NoConnection | Self::AgentDown | Self::NotTaken | Self::Refused
        )
    }
}

/// Returns whether a request can be retried on another replica. This requires a buffered body.
///
/// Models may have side effects, so only unprocessed or read-only requests are retried, and never after a timeout.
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
