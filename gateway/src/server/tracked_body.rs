//! A response body that records in the connection's [`Activity`] whether it is waiting on the replica or the client.

use crate::core::{Activity, Mark};
use crate::proxy::response_body::ResponseBody;
use crate::upstream::pool::ResponseAborted;
use bytes::{Buf, Bytes};
use hyper::body::{Body, Frame, SizeHint};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

/// The activity of one connection, shared with its requests.
#[derive(Clone, Default)]
pub struct ActivityTracker(Arc<Mutex<Activity>>);

impl ActivityTracker {
    pub fn activity(&self) -> MutexGuard<'_, Activity> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn wait(&self) -> ResponseWait {
        self.activity().begin_wait();
        ResponseWait {
            tracker: self.clone(),
            is_waiting: true,
        }
    }
}

/// Tracks whether a request is waiting for response data. Dropping it ends the wait.
pub struct ResponseWait {
    tracker: ActivityTracker,
    is_waiting: bool,
}

impl ResponseWait {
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

impl Drop for ResponseWait {
    fn drop(&mut self) {
        self.set(false);
    }
}

/// A response body that updates its connection's activity.
pub struct TrackedBody {
    body: ResponseBody,
    wait: ResponseWait,
}

impl TrackedBody {
    /// Wraps `body` and marks the request as no longer waiting for data, since the response headers are ready.
    pub fn new(body: ResponseBody, mut wait: ResponseWait) -> Self {
        wait.set(false);
        Self { body, wait }
    }
}

impl Body for TrackedBody {
    type Data = Chunk;
    type Error = ResponseAborted;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, ResponseAborted>>> {
        let next = Pin::new(&mut self.body).poll_frame(context);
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
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// A chunk of a response. hyper drops it once written, which may be long after it drops the body.
pub struct Chunk {
    bytes: Bytes,
    queued: Mark,
    tracker: ActivityTracker,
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
