//! Messages one after the other in a stream of bytes, each behind its length, as
//! <https://protobuf.dev/programming-guides/techniques/#streaming> has it.

use futures::{Stream, StreamExt};
use prost::Message;
use prost::bytes::{Buf, Bytes, BytesMut};

/// A terminal is drawn anew with far less.
const MAX_FRAME_BYTES: usize = 1 << 20;

/// A message behind its length.
pub fn encode(message: &impl Message) -> Bytes {
    message.encode_length_delimited_to_vec().into()
}

/// What has come of a stream and was not read yet.
#[derive(Debug, Default)]
pub struct FrameDecoder(BytesMut);

/// What came is not what was awaited, or the connection broke: why, in words.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FrameError(String);

impl std::fmt::Display for FrameError {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str(&self.0)
    }
}

impl std::error::Error for FrameError {}

impl FrameDecoder {
    /// Takes over what has come.
    pub fn push(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    /// The next message; `None` while it is not all there.
    ///
    /// # Errors
    ///
    /// What came is no message of this kind, or one of more than a megabyte.
    pub fn take<M: Message + Default>(&mut self) -> Result<Option<M>, FrameError> {
        let decode_error = |error: prost::DecodeError| FrameError(error.to_string());
        let mut rest = &self.0[..];
        let length = match prost::decode_length_delimiter(&mut rest) {
            Ok(length) => length,
            // A length has ten bytes at most.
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

/// The messages of a body, as they come.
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
    /// Of this body.
    pub fn new(body: S) -> Self {
        Self {
            body,
            decoder: FrameDecoder::default(),
        }
    }

    /// The body itself, for whoever wants no more messages of it.
    pub fn into_body(self) -> S {
        self.body
    }

    /// The next one; `None` at the end. Nothing is lost when it is not awaited to the end.
    ///
    /// # Errors
    ///
    /// The body broke off, or holds something else.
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::{Terminal, VisitRequest};

    fn request(command: &str) -> VisitRequest {
        VisitRequest {
            request: 7,
            command: vec![command.to_owned()],
            terminal: Some(Terminal::default()),
            ..VisitRequest::default()
        }
    }

    #[test]
    fn decodes_messages_across_chunk_boundaries() {
        let sent = [
            request("ls"),
            request(&"x".repeat(300)),
            VisitRequest::default(),
        ];
        let bytes: Vec<u8> = sent.iter().flat_map(|one| encode(one).to_vec()).collect();
        for piece in [1, 7, bytes.len()] {
            let mut decoder = FrameDecoder::default();
            let mut read = Vec::new();
            for piece in bytes.chunks(piece) {
                decoder.push(piece);
                while let Some(message) = decoder.take::<VisitRequest>().unwrap() {
                    read.push(message);
                }
            }
            assert_eq!(read, sent);
        }
    }

    #[test]
    fn rejects_malformed_and_oversized_frames() {
        let is_rejected = |bytes: &[u8]| {
            let mut decoder = FrameDecoder::default();
            decoder.push(bytes);
            decoder.take::<VisitRequest>().is_err()
        };
        assert!(is_rejected(&[0xff; 10]));
        assert!(is_rejected(&[0xff, 0xff, 0xff, 0x7f]));
        assert!(is_rejected(&[2, 0x0a, 0x7f]));
        assert!(!is_rejected(&[]));
    }
}
