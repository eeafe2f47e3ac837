//! Responses that last: a task writes as long as there is something to send, and the reader takes it as fast as it can.

use super::error::ApiError;
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use std::io;
use std::marker::PhantomData;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The writing side of a response that lasts, with the type of its lines if they are JSON.
pub struct BodySender<T = Bytes>(mpsc::Sender<Result<Bytes, io::Error>>, PhantomData<fn(T)>);

/// Media type of [`JsonLines`].
pub const NDJSON: &str = "application/x-ndjson";

impl<T> BodySender<T> {
    /// A body of what `write` sends until it returns. At most `in_flight` pieces wait for a slow reader;
    /// past it the writer waits. If it fails, the reader sees a broken body, and asks again.
    pub fn body<Write, Writing>(capacity: usize, write: Write) -> Body
    where
        Write: FnOnce(Self) -> Writing,
        Writing: Future<Output = Result<(), ApiError>> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(capacity);
        let writing = write(Self(sender.clone(), PhantomData));
        tokio::spawn(async move {
            if let Err(error) = writing.await {
                let aborted = io::Error::other(error.body.message);
                // A reader that left needs no reason.
                let _ = sender.send(Err(aborted)).await;
            }
        });
        Body::from_stream(ReceiverStream::new(receiver))
    }

    /// Sends a piece as it is. False: the reader has left.
    pub async fn send(&self, bytes: Bytes) -> bool {
        self.0.send(Ok(bytes)).await.is_ok()
    }

    /// Returns once the reader has left.
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

impl<T: Serialize> BodySender<T> {
    /// Sends an object as a line of JSON. False: the reader has left.
    pub async fn send_json(&self, line: &T) -> Result<bool, ApiError> {
        let mut bytes =
            serde_json::to_vec(line).map_err(|error| ApiError::internal(error.to_string()))?;
        bytes.push(b'\n');
        Ok(self.send(bytes.into()).await)
    }
}

/// A response that lasts: JSON objects of one type, each on a line of its own.
pub struct JsonLines<T>(Body, PhantomData<fn() -> T>);

impl<T> JsonLines<T> {
    /// The lines that `write` sends, as [`Lines::body`].
    pub fn new<Write, Writing>(capacity: usize, write: Write) -> Self
    where
        Write: FnOnce(BodySender<T>) -> Writing,
        Writing: Future<Output = Result<(), ApiError>> + Send + 'static,
    {
        Self(BodySender::body(capacity, write), PhantomData)
    }
}

impl<T> IntoResponse for JsonLines<T> {
    fn into_response(self) -> Response {
        ([(header::CONTENT_TYPE, NDJSON)], self.0).into_response()
    }
}

/// A response of bytes that only their receiver understands.
pub struct OctetStream(Response);

impl OctetStream {
    /// The bytes, with further headers where there are some.
    pub fn new(response: impl IntoResponse) -> Self {
        Self(response.into_response())
    }
}

impl IntoResponse for OctetStream {
    fn into_response(mut self) -> Response {
        let media = HeaderValue::from_static("application/octet-stream");
        self.0.headers_mut().insert(header::CONTENT_TYPE, media);
        self.0
    }
}
