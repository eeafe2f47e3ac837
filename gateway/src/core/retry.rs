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
    pub fn before_it_began(self) -> bool {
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
pub fn may_be_repeated(method: &Method, whole: bool, failure: Failure) -> bool {
    let only_reads = *method == Method::GET || *method == Method::HEAD;
    whole && (failure.before_it_began() || (only_reads && failure == Failure::NoAnswer))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_surely_was_not_begun_is_repeated_and_what_only_reads_after_a_broken_answer_too() {
        for (failure, a_post, a_get) in [
            (Failure::NoConnection, true, true),
            (Failure::NotTaken, true, true),
            (Failure::Refused, true, true),
            (Failure::NoAnswer, false, true),
            (Failure::Silent, false, false),
        ] {
            for (method, expected) in [
                (Method::POST, a_post),
                (Method::PUT, a_post),
                (Method::DELETE, a_post),
                (Method::GET, a_get),
                (Method::HEAD, a_get),
            ] {
                assert_eq!(
                    may_be_repeated(&method, true, failure),
                    expected,
                    "{method} {failure:?}"
                );
                assert!(
                    !may_be_repeated(&method, false, failure),
                    "its body is gone"
                );
            }
        }
    }
}
