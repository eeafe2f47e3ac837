//! Request bodies. Small ones are buffered so that they can be retried; larger ones are streamed.

use bytes::{Bytes, BytesMut};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

/// Bodies up to this size are buffered. Even 10,000 concurrent requests then use at most 640 MiB.
pub const MAX_BUFFERED_BYTES: u64 = 64 * 1024;

/// An error reading a request body. It never counts against the replica.
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum BodyError {
    #[error("the body is larger than {0} bytes")]
    TooLarge(u64),
    /// The client disconnected or sent malformed HTTP.
    #[error("the request body is incomplete")]
    Incomplete,
}

/// A request body for a replica.
#[derive(Debug)]
pub enum RequestBody {
    /// A complete body in memory, which can be resent.
    Buffered(Bytes),
    Streaming(Box<RequestStream>),
}

/// The state of a body that is being streamed from the client.
#[derive(Debug)]
pub struct RequestStream {
    /// Start of the body, read before it turned out to be too large to buffer.
    prefix: Option<Bytes>,
    rest: Incoming,
    /// Bytes that the client may still send before the body exceeds `max_bytes`.
    remaining_bytes: u64,
    max_bytes: u64,
    progress: Arc<Progress>,
}

/// The upload progress of a streamed body.
#[derive(Debug, Default)]
pub struct Progress(AtomicU64);

impl Progress {
    /// Returns the number of bytes streamed so far.
    pub fn streamed_bytes(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl RequestBody {
    /// Buffers a small body, or starts streaming a large one. Fails if the body is too large or incomplete.
    pub async fn read(mut incoming: Incoming, max_bytes: u64) -> Result<Self, BodyError> {
        let declared_bytes = incoming.size_hint().lower();
        if declared_bytes > max_bytes {
            return Err(BodyError::TooLarge(max_bytes));
        }
        let mut prefix = Bytes::new();
        // Only copy if there is more than one chunk.
        let mut joined = BytesMut::new();
        while declared_bytes <= MAX_BUFFERED_BYTES
            && (prefix.len().max(joined.len()) as u64) <= MAX_BUFFERED_BYTES
        {
            let Some(frame) = poll_fn(|context| next_frame(&mut incoming, context)).await else {
                let body = buffered_bytes(prefix, joined);
                if body.len() as u64 > max_bytes {
                    return Err(BodyError::TooLarge(max_bytes));
                }
                return Ok(Self::Buffered(body));
            };
            let Ok(chunk) = frame?.into_data() else {
                continue;
            };
            if prefix.is_empty() {
                prefix = chunk;
                continue;
            }
            if joined.is_empty() {
                joined.extend_from_slice(&prefix);
            }
            joined.extend_from_slice(&chunk);
        }
        let prefix = buffered_bytes(prefix, joined);
        let remaining_bytes = max_bytes.checked_sub(prefix.len() as u64);
        Ok(Self::Streaming(Box::new(RequestStream {
            remaining_bytes: remaining_bytes.ok_or(BodyError::TooLarge(max_bytes))?,
            prefix: Some(prefix).filter(|prefix| !prefix.is_empty()),
            rest: incoming,
            max_bytes,
            progress: Arc::default(),
        })))
    }

    /// Returns the upload progress, if the body is streamed.
    pub fn progress(&self) -> Option<Arc<Progress>> {
        match self {
            Self::Buffered(_) => None,
            Self::Streaming(stream) => Some(Arc::clone(&stream.progress)),
        }
    }

    /// Clones the body, if it is buffered.
    pub fn try_clone(&self) -> Option<Self> {
        match self {
            Self::Buffered(bytes) => Some(Self::Buffered(bytes.clone())),
            Self::Streaming(_) => None,
        }
    }
}

fn next_frame(
    body: &mut Incoming,
    context: &mut Context<'_>,
) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
    // Check for missing bytes, because hyper treats an HTTP/2 reset with NO_ERROR as a complete body. If a truncated
    // body were forwarded with its declared length, the replica would read the next request as the rest of it.
    let is_incomplete = body.size_hint().lower() > 0;
    if !is_incomplete && body.is_end_stream() {
        return Poll::Ready(None);
    }
    Poll::Ready(match ready!(Pin::new(body).poll_frame(context)) {
        None if is_incomplete => Some(Err(BodyError::Incomplete)),
        frame => frame.map(|frame| frame.map_err(|_| BodyError::Incomplete)),
    })
}

fn buffered_bytes(prefix: Bytes, joined: BytesMut) -> Bytes {
    match joined.is_empty() {
        true => prefix,
        false => joined.freeze(),
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let stream = match self.get_mut() {
            Self::Buffered(bytes) if bytes.is_empty() => return Poll::Ready(None),
            Self::Buffered(bytes) => {
                return Poll::Ready(Some(Ok(Frame::data(std::mem::take(bytes)))));
            }
            Self::Streaming(stream) => stream,
        };
        if let Some(prefix) = stream.prefix.take() {
            return Poll::Ready(Some(Ok(Frame::data(prefix))));
        }
        let frame = ready!(next_frame(&mut stream.rest, context)).transpose()?;
        let bytes = frame
            .as_ref()
            .and_then(Frame::data_ref)
            .map_or(0, Bytes::len);
        let left = stream.remaining_bytes.checked_sub(bytes as u64);
        stream.remaining_bytes = left.ok_or(BodyError::TooLarge(stream.max_bytes))?;
        stream.progress.0.fetch_add(bytes as u64, Ordering::Relaxed);
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Buffered(bytes) => bytes.is_empty(),
            Self::Streaming(stream) => stream.prefix.is_none() && stream.rest.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Buffered(bytes) => SizeHint::with_exact(bytes.len() as u64),
            Self::Streaming(stream) => {
                let prefix = stream.prefix.as_ref().map_or(0, Bytes::len) as u64;
                match stream.rest.size_hint().exact() {
                    Some(rest) => SizeHint::with_exact(prefix + rest),
                    None => SizeHint::default(),
                }
            }
        }
    }
}
