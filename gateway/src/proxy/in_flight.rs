//! A drop guard that reports each upstream request's outcome to the routing state, however the request ends.

use crate::core::{Completion, Failure, Outcome, Ticket};
use crate::llm::meter::Meter;
use crate::state::Shared;
use http::StatusCode;
use std::sync::Arc;

/// Status recorded in the statistics when the client disconnects. It never appears in a response.
const CLIENT_CLOSED_REQUEST: u16 = 499;

/// An in-flight request, which ends when this guard is dropped.
pub struct InFlightRequest {
    shared: Arc<Shared>,
    ticket: Ticket,
    completion: Completion,
    has_head: bool,
    /// Set for a request to a language model.
    pub meter: Option<Box<Meter>>,
}

impl InFlightRequest {
    /// Starts tracking a request. It counts as cancelled by the client unless another outcome is recorded.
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
            meter: None,
        }
    }

    pub fn ticket(&self) -> &Ticket {
        &self.ticket
    }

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

    pub fn begin_stream(&mut self) {
        self.shared.routing().begin_stream(&mut self.ticket);
    }

    /// Records that the replica disconnected mid-response.
    pub fn record_abort(&mut self) {
        self.completion.outcome = Some(Outcome::Unreachable);
        self.completion.status = Some(StatusCode::BAD_GATEWAY.as_u16());
    }

    /// Ends a request that failed because of the client, without affecting replica health or counters.
    pub fn discard(mut self) {
        self.completion.outcome = None;
        self.completion.status = None;
    }

    /// Ends a probe without counting it, because the replica has no example input to run.
    pub fn finish_uncounted(mut self) {
        self.completion.status = None;
    }

    pub fn fail(mut self, failure: Failure, status: StatusCode) {
        self.completion.outcome = Some(failure_outcome(failure));
        self.completion.status = Some(status.as_u16());
    }

    /// Records that the replica rejected the request without processing it, so it can be retried.
    pub fn record_rejection(&mut self) -> Ticket {
        self.completion.outcome = Some(Outcome::Rejected);
        self.completion.status = None;
        self.ticket.clone()
    }

    /// Records a replica failure after which another replica may be tried.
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
        if let Some(meter) = &self.meter {
            let was_cut_off = match self.completion.status {
                Some(200..300 | CLIENT_CLOSED_REQUEST) => true,
                Some(504) => !self.has_head,
                // An accepted stream that timed out or broke before its first event.
                Some(502) => meter.changes_length(),
                _ => false,
            };
            meter.finish(&self.ticket, was_cut_off);
        }
        let now_us = self.shared.now_us();
        self.shared
            .routing()
            .end(&self.ticket, self.completion, now_us);
    }
}
