//! What goes to a replica and what comes back: small bodies whole, so that they can be sent again; larger ones
//! as they come.

use crate::lines::{Line, Lines};
use crate::under_way::UnderWay;
use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::sync::OwnedSemaphorePermit;

/// Requests up to this size are read whole before a replica is asked. Most predictions are far smaller, and
/// ten thousand callers at once cost 640 MiB at worst.
pub const KEPT_BYTES: u64 = 64 * 1024;

/// Why a request's body did not come whole. Never the replica's fault.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum BodyError {
    /// It passes the limit.
    #[error("the body is larger than {0} bytes")]
    TooLarge(u64),
    /// The caller went away, or sent something else than HTTP.
    #[error("the body broke off")]
    BrokeOff,
}

/// What a replica is sent.
#[derive(Debug)]
pub enum Sent {
    /// All of it; it can be sent again.
    Whole(Bytes),
    /// As it comes.
    Streamed(Box<Streamed>),
}

/// A body that goes on as it comes.
#[derive(Debug)]
pub struct Streamed {
    /// What was read before it was seen to be large.
    begun: Option<Bytes>,
    rest: Incoming,
    /// How much more may come.
    allowed_bytes: u64,
    largest_bytes: u64,
    progress: Arc<Progress>,
}

/// How far a streamed body has come.
#[derive(Debug, Default)]
pub struct Progress(AtomicU64);

impl Progress {
    /// Bytes that have come.
    pub fn moved_bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Sent {
    /// Reads a small body whole and begins with a larger one.
    ///
    /// # Errors
    ///
    /// It is too large, or breaks off.
    pub async fn read(mut incoming: Incoming, largest_bytes: u64) -> Result<Self, BodyError> {
        let told_bytes = incoming.size_hint().lower();
        if told_bytes > largest_bytes {
            return Err(BodyError::TooLarge(largest_bytes));
        }
        let mut begun = Bytes::new();
        // Chunks are put together only where there are several.
        let mut joined = BytesMut::new();
        while told_bytes <= KEPT_BYTES && (begun.len().max(joined.len()) as u64) <= KEPT_BYTES {
            let Some(frame) = poll_fn(|context| next_frame(&mut incoming, context)).await else {
                return Ok(Self::Whole(whole(begun, joined)));
            };
            let Ok(chunk) = frame?.into_data() else {
                continue;
            };
            if begun.is_empty() {
                begun = chunk;
                continue;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&begun);
            }
            joined.extend_from_slice(&chunk);
        }
        let begun = whole(begun, joined);
        let allowed_bytes = largest_bytes.checked_sub(begun.len() as u64);
        Ok(Self::Streamed(Box::new(Streamed {
            allowed_bytes: allowed_bytes.ok_or(BodyError::TooLarge(largest_bytes))?,
            begun: Some(begun).filter(|begun| !begun.is_empty()),
            rest: incoming,
            largest_bytes,
            progress: Arc::default(),
        })))
    }

    /// How far it has come, while it is streamed.
    pub fn progress(&self) -> Option<Arc<Progress>> {
        match self {
            Self::Whole(_) => None,
            Self::Streamed(streamed) => Some(Arc::clone(&streamed.progress)),
        }
    }

    /// The same again, if it is still at hand.
    pub fn again(&self) -> Option<Self> {
        match self {
            Self::Whole(bytes) => Some(Self::Whole(bytes.clone())),
            Self::Streamed(_) => None,
        }
    }
}

/// The next frame of a caller's body.
fn next_frame(
    body: &mut Incoming,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    // hyper takes an HTTP/2 stream that is reset with NO_ERROR for a complete body. Sent on with its declared length, it
    // would make the replica read the next request as the rest.
    let is_incomplete = body.size_hint().lower() > 0;
    if !is_incomplete && body.is_end_stream() {
        return Poll::Ready(None);
    }
    Poll::Ready(match ready!(Pin::new(body).poll_frame(context)) {
        None if is_incomplete => Some(Err(BodyError::BrokeOff)),
        frame => frame.map(|frame| frame.map_err(|_| BodyError::BrokeOff)),
    })
}

fn whole(begun: Bytes, joined: BytesMut) -> Bytes {
    match joined.is_empty() {
        true => begun,
        false => joined.freeze(),
    }
}

impl Body for Sent {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let streamed = match self.get_mut() {
            Self::Whole(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Whole(bytes) => return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes))))),
            Self::Streamed(streamed) => streamed,
        };
        if let Some(begun) = streamed.begun.take() {
            return Poll::Ready(Some(Ok(Frame::data(begun))));
        }
        let frame = ready!(next_frame(&mut streamed.rest, context)).transpose()?;
        let bytes = frame
            .as_ref()
            .and_then(Frame::data_ref)
            .map_or(0, Bytes::len);
        let left = streamed.allowed_bytes.checked_sub(bytes as u64);
        streamed.allowed_bytes = left.ok_or(BodyError::TooLarge(streamed.largest_bytes))?;
        streamed
            .progress
            .0
            .fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(bytes) => bytes.is_empty(),
            Self::Streamed(streamed) => streamed.begun.is_none() && streamed.rest.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streamed(streamed) => {
                let begun = streamed.begun.as_ref().map_or(0, Bytes::len) as u64;
                match streamed.rest.size_hint().exact() {
                    Some(rest) => SizeHint::with_exact(begun + rest),
                    None => SizeHint::default(),
                }
            }
        }
    }
}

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

/// The replica broke off in the middle of its answer.
#[derive(Debug, thiserror::Error)]
#[error("the replica broke off in the middle of its answer")]
pub struct BrokenOff;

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
