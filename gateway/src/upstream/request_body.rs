//! Request bodies. Small ones are buffered so that they can be retried; larger ones are streamed.

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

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
