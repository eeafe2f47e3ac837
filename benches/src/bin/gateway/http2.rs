//! Minimal HTTP/2 load generator that multiplexes requests on one connection. It sends precomputed bytes, shares no
//! code with the gateway, and implements only enough of the protocol for one small request.

use anyhow::{Context as _, Result, bail, ensure};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;

const DATA: u8 = 0;
const HEADERS: u8 = 1;
const SETTINGS: u8 = 4;
const WINDOW_UPDATE: u8 = 8;

const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// HPACK literal header field with incremental indexing.
const LITERAL: u8 = 0x40;
/// HPACK indexed header field; the low bits hold the index.
const INDEXED: u8 = 0x80;
const STATUS_200: u8 = INDEXED | 8;
const NEWEST_ENTRY: u8 = INDEXED | 62;

/// Keeps `callers` requests in flight until `deadline`. Returns the latency of each request.
pub async fn call(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    headers: &[(&str, &str)],
    body: &str,
    callers: usize,
    deadline: Instant,
) -> Result<Vec<Duration>> {
    let mut output = PREFACE.to_vec();
    write_frame(&mut output, SETTINGS, 0, 0, &[]);
    // Avoid flow control: our 1 GiB receive window holds all responses, and requests never fill the server's window.
    write_frame(
        &mut output,
        WINDOW_UPDATE,
        0,
        0,
        &(1u32 << 30).to_be_bytes(),
    );
    let mut first = Some(encode_literal_headers(headers));
    let entries = NEWEST_ENTRY..NEWEST_ENTRY + headers.len() as u8;
    let indexed: Vec<u8> = entries.rev().collect();
    let (mut times, mut input, mut in_flight) = (Vec::new(), Vec::new(), BTreeMap::new());
    let mut next_id = 1;
    loop {
        while in_flight.len() < callers && Instant::now() < deadline {
            let block = first.take();
            let block = block.as_ref().unwrap_or(&indexed);
            write_frame(&mut output, HEADERS, END_HEADERS, next_id, block);
            write_frame(&mut output, DATA, END_STREAM, next_id, body.as_bytes());
            in_flight.insert(next_id, Instant::now());
            next_id += 2;
        }
        if in_flight.is_empty() {
            return Ok(times);
        }
        stream.write_all(&output).await?;
        stream.flush().await?;
        output.clear();
        input.reserve(4096);
        ensure!(
            stream.read_buf(&mut input).await? > 0,
            "connection closed before the response"
        );
        let mut unread = &input[..];
        while let Some((kind, flags, id, payload)) = next_frame(&mut unread) {
            match kind {
                HEADERS => ensure!(payload.first() == Some(&STATUS_200), "expected status 200"),
                DATA if flags & END_STREAM != 0 => {
                    times.push(
                        in_flight
                            .remove(&id)
                            .context("unknown stream id")?
                            .elapsed(),
                    );
                }
                SETTINGS if flags & ACK == 0 => write_frame(&mut output, SETTINGS, ACK, 0, &[]),
                DATA | SETTINGS | WINDOW_UPDATE => {}
                _ => bail!("unexpected frame of type {kind}: {payload:?}"),
            }
        }
        input.drain(..input.len() - unread.len());
    }
}

/// Encodes the header block of a connection's first request. Names and values must be shorter than 127 bytes.
fn encode_literal_headers(headers: &[(&str, &str)]) -> Vec<u8> {
    let mut block = Vec::new();
    for (name, value) in headers {
        block.push(LITERAL);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

fn write_frame(output: &mut Vec<u8>, kind: u8, flags: u8, id: u32, payload: &[u8]) {
    output.extend(&(payload.len() as u32).to_be_bytes()[1..]);
    output.extend([kind, flags]);
    output.extend(id.to_be_bytes());
    output.extend(payload);
}

/// Consumes the next frame if it is complete. Returns its type, flags, stream id and payload.
fn next_frame<'a>(input: &mut &'a [u8]) -> Option<(u8, u8, u32, &'a [u8])> {
    let (head, rest) = input.split_first_chunk::<FRAME_HEAD_BYTES>()?;
    let [high, middle, low, kind, flags, id @ ..] = *head;
    let length = u32::from_be_bytes([0, high, middle, low]);
    let (payload, rest) = rest.split_at_checked(length as usize)?;
    *input = rest;
    Some((kind, flags, u32::from_be_bytes(id), payload))
}
