//! Response bodies: buffered if they arrive with their headers, otherwise streamed from the replica.

use super::in_flight::UnderWay;
use crate::upstream::pool::{BrokenOff, Line, Lines};
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// What a caller is answered.
pub enum Answer {
    /// All of it.
    Whole(Bytes),
    /// As it comes from the replica.
    Passed(Box<Passed>),
}

/// An answer on its way through.
pub struct Passed {
    body: Incoming,
    /// What has been looked at already.
    begun: Option<Frame<Bytes>>,
    lines: Arc<Lines>,
    line: Option<Line>,
    /// Ends with the answer.
    under_way: Option<UnderWay>,
    /// A replica that says nothing for so long in the middle of an answer has broken off.
    silence: Duration,
    /// Counts the request as in progress.
    permit: Option<OwnedSemaphorePermit>,
}

impl Answer {
    /// Passes an answer on, whose head has come. Most have come whole with it, and are done with at once.
    ///
    /// # Errors
    ///
    /// It broke off before any of its body had come.
    pub async fn pass(
        body: Incoming,
        lines: Arc<Lines>,
        line: Line,
        under_way: UnderWay,
        silence: Duration,
    ) -> Result<Self, UnderWay> {
        let mut passed = Passed {
            body,
            begun: None,
            lines,
            line: Some(line),
            under_way: Some(under_way),
            silence,
            permit: None,
        };
        let first = poll_fn(|context| Poll::Ready(passed.next(context))).await;
        match first {
            Poll::Pending => {
                if let Some(line) = &mut passed.line {
                    line.listen(silence);
                }
            }
            Poll::Ready(None) => return Ok(Self::Whole(Bytes::new())),
            Poll::Ready(Some(Ok(frame))) if passed.line.is_none() => {
                return Ok(Self::Whole(frame.into_data().unwrap_or_default()));
            }
            Poll::Ready(Some(Ok(frame))) => passed.begun = Some(frame),
            Poll::Ready(Some(Err(BrokenOff))) => {
                if let Some(under_way) = passed.under_way.take() {
                    return Err(under_way);
                }
            }
        }
        Ok(Self::Passed(Box::new(passed)))
    }

    /// Keeps the request's permit for as long as the answer occupies a replica.
    pub fn hold(&mut self, permit: OwnedSemaphorePermit) {
        if let Self::Passed(passed) = self {
            passed.permit = Some(permit);
        }
    }
}

impl Passed {
    fn next(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        if let Some(begun) = self.begun.take() {
            return Poll::Ready(Some(Ok(begun)));
        }
        let Some(line) = &mut self.line else {
            return Poll::Ready(None);
        };
        let frame = ready!(line.poll_frame(&mut self.body, context)).transpose();
        match &frame {
            Ok(Some(_)) if !self.body.is_end_stream() => line.listen(self.silence),
            Ok(_) => self.end(),
            Err(BrokenOff) => {}
        }
        Poll::Ready(frame.transpose())
    }

    fn end(&mut self) {
        if let Some(line) = self.line.take() {
            self.lines.keep(line);
        }
        self.under_way = None;
        self.permit = None;
    }
}

impl Body for Answer {
    type Data = Bytes;
    type Error = BrokenOff;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BrokenOff>>> {
        let passed = match self.get_mut() {
            Self::Whole(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Whole(bytes) => return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Passed(passed) => passed,
        };
        let next = ready!(passed.next(context));
        if let (Some(Err(_)), Some(under_way)) = (&next, &mut passed.under_way) {
            under_way.broke_off();
        }
        Poll::Ready(next)
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Passed(passed) => passed.begun.is_none() && passed.line.is_none(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Passed(passed) => {
                let begun = passed.begun.as_ref().and_then(Frame::data_ref);
                match (passed.body.size_hint().exact(), begun.map_or(0, Bytes::len)) {
                    (Some(rest), begun) => SizeHint::with_exact(rest + begun as u64),
                    (None, _) => SizeHint::default(),
                }
            }
        }
    }
}
