//! An answer on its way to the caller. It records in the connection's [`Activity`] whether it waits for the replica or
//! for the caller.

use crate::core::{Activity, Mark};
use crate::proxy::response_body::Answer;
use crate::upstream::pool::BrokenOff;
use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

/// The activity of one connection, shared with its requests.
#[derive(Clone, Default)]
pub struct Tracker(Arc<Mutex<Activity>>);

impl Tracker {
    /// Locks it.
    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A request has arrived and waits for its answer.
    pub fn wait(&self) -> Wait {
        self.activity().begin_wait();
        Wait {
            tracker: self.clone(),
            is_waiting: true,
        }
    }
}

/// Counts a request as waiting while it does, and no longer once it is dropped.
pub struct Wait {
    tracker: Tracker,
    is_waiting: bool,
}

impl Wait {
    fn set(&mut self, is_waiting: bool) {
        match (
            std::mem::replace(&mut self.is_waiting, is_waiting),
            is_waiting,
        ) {
            (false, true) => self.tracker.activity().begin_wait(),
            (true, false) => self.tracker.activity().end_wait(),
            _ => {}
        }
    }
}

impl Drop for Wait {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// The body that hyper sends.
pub struct Outgoing {
    answer: Answer,
    wait: Wait,
}

impl Outgoing {
    /// The head of the answer is ready, which ends the wait.
    pub fn new(answer: Answer, mut wait: Wait) -> Self {
        wait.set(false);
        Self { answer, wait }
    }
}

impl Body for Outgoing {
    type Data = Chunk;
    type Error = BrokenOff;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, BrokenOff>>> {
        let next = Pin::new(&mut self.answer).poll_frame(context);
        self.wait.set(next.is_pending());
        let tracker = &self.wait.tracker;
        let chunk = |bytes| Chunk {
            bytes,
            queued: tracker.activity().queue(),
            tracker: tracker.clone(),
        };
        Poll::Ready(ready!(next).map(|frame| Ok(frame?.map_data(chunk))))
    }

    fn is_end_stream(&self) -> bool {
        self.answer.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.answer.size_hint()
    }
}

/// Bytes of an answer. hyper drops them when it has written them, which may be long after it has dropped the body.
pub struct Chunk {
    bytes: Bytes,
    queued: Mark,
    tracker: Tracker,
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        self.tracker.activity().dequeue(self.queued);
    }
}
