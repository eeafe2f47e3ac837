//! Length-prefixed protobuf framing: <https://protobuf.dev/programming-guides/techniques/#streaming>.

use futures::{Stream, StreamExt};
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};

/// Maximum size of one message. Far more than a full terminal redraw in an exec session needs.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// Encodes a message with a length prefix.
pub fn encode(message: &impl Message) -> Bytes {
    message.encode_length_delimited_to_vec().into()
}

/// Buffers received bytes and decodes them into messages.
#[derive(Debug, Default)]
pub struct FrameDecoder(BytesMut);

/// A malformed frame or a failed connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrameError(String);

impl std::fmt::Display for FrameError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for FrameError {}

impl FrameDecoder {
    /// Appends received bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// Decodes the next message, or returns `None` if it is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the frame is not a valid `M` or exceeds 1 MiB.
    pub fn take<M: Message + Default>(&mut self) -> Result<Option<M>, FrameError> {
        let decode_error = |error: prost::DecodeError| FrameError(error.to_string());
        let mut rest = &self.0[..];
        let length = match prost::decode_length_delimiter(&mut rest) {
            Ok(length) => length,
            // Wait for more data: the length prefix, a varint of up to ten bytes, may be incomplete.
            Err(_) if self.0.len() < 10 => return Ok(None),
            Err(error) => return Err(decode_error(error)),
        };
        if length > MAX_FRAME_BYTES {
            return Err(FrameError(format!(
                "message of {length} bytes exceeds the limit of {MAX_FRAME_BYTES} bytes"
            )));
        }
        if rest.len() < length {
            return Ok(None);
        }
        let prefix_len = self.0.len() - rest.len();
        self.0.advance(prefix_len);
        M::decode(self.0.split_to(length))
            .map(Some)
            .map_err(decode_error)
    }
}

/// Reads messages from a streaming body.
#[derive(Debug)]
pub struct MessageReader<S> {
    body: S,
    decoder: FrameDecoder,
}

impl<S, E> MessageReader<S>
where
    S: Stream<Item = Result<Bytes, E>> + Unpin,
    E: std::fmt::Display,
{
    /// Creates a reader of the length-prefixed messages in `body`.
    pub fn new(body: S) -> Self {
        Self {
            body,
            decoder: FrameDecoder::default(),
        }
    }

    /// Returns the underlying body, discarding any buffered bytes.
    pub fn into_body(self) -> S {
        self.body
    }

    /// Returns the next message, or `None` at the end of the stream. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the body fails or contains a malformed frame.
    pub async fn next<M: Message + Default>(&mut self) -> Result<Option<M>, FrameError> {
        loop {
            if let Some(message) = self.decoder.take()? {
                return Ok(Some(message));
            }
            match self.body.next().await {
                Some(Ok(bytes)) => self.decoder.push(&bytes),
                Some(Err(error)) => return Err(FrameError(error.to_string())),
                None => return Ok(None),
            }
        }
    }
}
