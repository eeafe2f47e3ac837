//! A request at a replica, from the moment it is sent: however it ends, the routing learns of it.

use crate::core::{Completion, Failure, Outcome, Ticket};
use crate::state::Shared;
use http::StatusCode;
use std::sync::Arc;

/// What a caller that went away is counted under; nobody is answered so.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// A request under way. It ends when this is dropped.
pub struct InFlightRequest {
    shared: Arc<Shared>,
    ticket: Ticket,
    completion: Completion,
    has_head: bool,
}

impl InFlightRequest {
    /// It is sent now. Unless something else is said, the caller went away before it was answered.
    pub fn begin(shared: &Arc<Shared>, ticket: Ticket) -> Self {
        Self {
            shared: Arc::clone(shared),
            ticket,
            completion: Completion {
                outcome: None,
                status: Some(CLIENT_CLOSED_REQUEST),
                latency_us: 0,
            },
            has_head: false,
        }
    }

    /// By which the routing knows it.
    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

    /// The head of the answer has come.
    pub fn record_response(&mut self, status: StatusCode) {
        self.has_head = true;
        let outcome = match status.is_server_error() {
            true => Outcome::Error,
            false => Outcome::Success,
        };
        self.completion = Completion {
            outcome: Some(outcome),
            status: Some(status.as_u16()),
            latency_us: self.elapsed_us(),
        };
    }

    /// The replica broke off in the middle of the answer.
    pub fn record_abort(&mut self) {
        self.completion.outcome = Some(Outcome::Unreachable);
        self.completion.status = Some(StatusCode::BAD_GATEWAY.as_u16());
    }

    /// The caller's own doing ended it: nothing is said of the replica, and nothing counted.
    pub fn discard(mut self) {
        self.completion.outcome = None;
        self.completion.status = None;
    }

    /// Nothing was asked that it could have answered.
    pub fn finish_uncounted(mut self) {
        self.completion.status = None;
    }

    /// The replica failed, and the caller is told so.
    pub fn fail(mut self, failure: Failure, status: StatusCode) {
        self.completion.outcome = Some(failure_outcome(failure));
        self.completion.status = Some(status.as_u16());
    }

    /// The answer is that the replica did not begin, and another may be asked.
    pub fn record_rejection(&mut self) -> Ticket {
        self.completion.outcome = Some(Outcome::Rejected);
        self.completion.status = None;
        self.ticket.clone()
    }

    /// The replica failed, and another may be asked.
    pub fn fail_for_retry(mut self, failure: Failure) -> Ticket {
        self.completion.outcome = Some(failure_outcome(failure));
        self.completion.status = None;
        self.ticket.clone()
    }

    fn elapsed_us(&self) -> u64 {
        self.shared.now_us().saturating_sub(self.ticket.started_us)
    }
}

fn failure_outcome(failure: Failure) -> Outcome {
    match failure {
        Failure::Refused => Outcome::Rejected,
        _ => Outcome::Unreachable,
    }
}

impl Drop for InFlightRequest {
    fn drop(&mut self) {
        if !self.has_head {
            self.completion.latency_us = self.elapsed_us();
        }
        let now_us = self.shared.now_us();
        self.shared
            .routing()
            .end(&self.ticket, self.completion, now_us);
    }
}
