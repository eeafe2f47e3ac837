//! Charges a request's tokens to its caller, however the request ends.

use super::errors;
use crate::core::Ticket;
use crate::core::llm::{Estimate, Hidden, Reservation, TokenCounter};
use crate::rejection::Rejection;
use crate::state::Shared;
use bytes::Bytes;
use http::{Response, header};
use hyper::body::Frame;
use platform_spec::{ModelCaller, TokenCounts};
use std::sync::Arc;

/// A request that is within its caller's limits. Its tokens stay reserved until this is dropped.
pub struct Admission {
    shared: Arc<Shared>,
    caller: ModelCaller,
    estimate: Estimate,
    reservation: Reservation,
}

impl Admission {
    pub fn new(
        shared: &Arc<Shared>,
        caller: ModelCaller,
        estimate: Estimate,
    ) -> Result<Self, Rejection> {
        let reserved = shared.llm.limiter().reserve(
            &caller,
            estimate.prompt + estimate.reserved_output,
            shared.now_us(),
        );
        Ok(Self {
            reservation: reserved.map_err(|limit| errors::limit_exceeded(&caller, limit))?,
            shared: Arc::clone(shared),
            caller,
            estimate,
        })
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        self.shared.llm.limiter().release(&self.reservation);
    }
}

/// Counts the tokens of one attempt to serve a request.
pub struct Meter {
    admission: Arc<Admission>,
    counter: TokenCounter,
    /// Set if the engine has accepted the request.
    format: Option<Format>,
    has_body: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Json,
    Events,
}

impl Meter {
    pub fn new(admission: Arc<Admission>, ticket: &Ticket, hidden: Hidden) -> Self {
        Self {
            counter: TokenCounter::new(ticket.engine, hidden)
                .with_choices(admission.estimate.choices),
            admission,
            format: None,
            has_body: false,
        }
    }

    pub fn read_head<B>(&mut self, response: &mut Response<B>) {
        let kind = response.headers().get(header::CONTENT_TYPE);
        let is_stream = kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"));
        let format = if is_stream {
            Format::Events
        } else {
            Format::Json
        };
        self.format = response.status().is_success().then_some(format);
        if self.changes_length() {
            response.headers_mut().remove(header::CONTENT_LENGTH);
        }
    }

    pub fn changes_length(&self) -> bool {
        self.format == Some(Format::Events)
    }

    /// Reads the next frame of the response, and removes from it what the client did not request.
    pub fn filter(&mut self, frame: &mut Option<Frame<Bytes>>, is_last: bool) {
        // The end of the body releases an incomplete last line.
        let Some(part) = frame
            .get_or_insert_with(|| Frame::data(Bytes::new()))
            .data_mut()
        else {
            return;
        };
        match self.format {
            Some(Format::Events) => *part = self.counter.filter_events(part, is_last),
            Some(Format::Json) => self.counter.read_json(part),
            None => return,
        }
        self.has_body = true;
    }

    /// Records the tokens. An attempt that fails before any output is free, unless it `was_cut_off` by the client or by the
    /// time limit while the engine worked on it.
    pub fn finish(&self, ticket: &Ticket, was_cut_off: bool) {
        if !was_cut_off && !self.has_body {
            return;
        }
        let Admission {
            shared,
            caller,
            estimate,
            ..
        } = &*self.admission;
        let elapsed_us = shared.now_us().saturating_sub(ticket.started_us);

        let mut counts = self.counter.counts(estimate.prompt);
        if estimate.is_free {
            counts = TokenCounts {
                requests: 1,
                ..TokenCounts::default()
            };
        } else if !self.has_body {
            let generated = shared.usage().generated_in(&caller.model, elapsed_us);
            counts.completion_tokens =
                generated.min(estimate.max_unseen_output) * estimate.choices.max(1);
        }
        shared.charge_tokens(caller, counts.total());
        shared.record_tokens(caller.clone(), ticket.version, counts, elapsed_us);
    }
}
