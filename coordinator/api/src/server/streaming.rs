//! Streaming responses, written by a background task with backpressure.

use super::error::ApiError;
use axum::body::{Body, Bytes};
use axum::http::{HeaderValue, header};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use std::io;
use std::marker::PhantomData;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// The sending half of a streaming response. `T` is the item type of a JSON stream.
pub struct BodySender<T = Bytes>(mpsc::Sender<Result<Bytes, io::Error>>, PhantomData<fn(T)>);

/// Media type of [`JsonLines`].
pub const NDJSON: &str = "application/x-ndjson";

impl<T> BodySender<T> {
    /// Spawns `write` and returns a body of its output, buffering up to `capacity` chunks. If `write` fails, the body
    /// is aborted, so that the client retries.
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
                // Ignore a send error, which only means that the client has disconnected.
                let _ = sender.send(Err(aborted)).await;
            }
        });
        Body::from_stream(ReceiverStream::new(receiver))
    }

    /// Sends a raw chunk. Returns `false` if the client has disconnected.
    pub async fn send(&self, bytes: Bytes) -> bool {
        self.0.send(Ok(bytes)).await.is_ok()
    }

    /// Completes when the client disconnects.
    pub async fn closed(&self) {
        self.0.closed().await;
    }
}

impl<T: Serialize> BodySender<T> {
    /// Sends one line of JSON. Returns `false` if the client has disconnected.
    pub async fn send_json(&self, line: &T) -> Result<bool, ApiError> {
        let mut bytes =
            serde_json::to_vec(line).map_err(|error| ApiError::internal(error.to_string()))?;
        bytes.push(b'\n');
        Ok(self.send(bytes.into()).await)
    }
}

/// A streaming response of newline-delimited JSON.
pub struct JsonLines<T>(Body, PhantomData<fn() -> T>);

impl<T> JsonLines<T> {
    /// Streams the lines that `write` sends. See [`BodySender::body`].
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

/// An `application/octet-stream` response.
pub struct OctetStream(Response);

impl OctetStream {
    /// Wraps a body, optionally with additional headers.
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
