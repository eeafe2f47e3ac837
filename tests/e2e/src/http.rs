//! A minimal HTTP/1.1 client that uses one connection per request, so that truncated responses are detected. It uses no
//! HTTP library, so that tests see exactly what is on the wire.

use serde::Serialize;
use serde_json::Value;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);

/// An HTTP client that sends all requests to one server with the same token.
#[derive(Debug, Clone)]
pub struct HttpClient {
    pub address: SocketAddr,
    /// Bearer token, or `None` for anonymous requests.
    pub token: Option<String>,
}

#[derive(Debug, Clone)]
pub struct HttpResponse {
    pub status: u16,
    pub body: Vec<u8>,
}

impl HttpResponse {
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON. Returns `Null` if it is invalid.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or(Value::Null)
    }

    /// Asserts a 2xx status and returns the JSON body.
    #[track_caller]
    pub fn expect_ok(&self) -> Value {
        assert!(
            (200..300).contains(&self.status),
            "{}: {}",
            self.status,
            self.text()
        );
        self.json()
    }
}

impl HttpClient {
    pub fn with_token(&self, token: Option<&str>) -> HttpClient {
        HttpClient {
            address: self.address,
            token: token.map(str::to_owned),
        }
    }

    /// Sends a GET request and returns the JSON body. Panics on failure.
    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        match self.send("GET", path, None, b"") {
            Ok(reply) => reply.expect_ok(),
            Err(error) => panic!("GET {path}: {error}"),
        }
    }

    /// Sends a JSON request with an idempotency key. After an I/O error, the server may or may not have applied it.
    pub fn send_json(
        &self,
        method: &str,
        path: &str,
        key: &str,
        body: &impl Serialize,
    ) -> io::Result<HttpResponse> {
        let body = serde_json::to_vec(body)?;
        self.send(method, path, Some(key), &body)
    }

    pub fn send(
        &self,
        method: &str,
        path: &str,
        key: Option<&str>,
        body: &[u8],
    ) -> io::Result<HttpResponse> {
        let mut stream = TcpStream::connect_timeout(&self.address, TIMEOUT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        let mut head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Length: {}\r\nContent-Type: application/json\r\n",
            self.address,
            body.len()
        );
        if let Some(token) = &self.token {
            head.push_str(&format!("Authorization: Bearer {token}\r\n"));
        }
        if let Some(key) = key {
            head.push_str(&format!("Idempotency-Key: {key}\r\n"));
        }
        head.push_str("\r\n");
        stream.write_all(head.as_bytes())?;
        stream.write_all(body)?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        parse(&response, method == "HEAD")
    }
}

fn truncated(what: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::UnexpectedEof,
        format!("truncated response: {what}"),
    )
}

fn parse(response: &[u8], head_only: bool) -> io::Result<HttpResponse> {
    let end = response
        .windows(4)
        .position(|four| four == b"\r\n\r\n")
        .ok_or_else(|| truncated("incomplete headers"))?;
    let head = String::from_utf8_lossy(&response[..end]);
    let mut lines = head.split("\r\n");
    let status: u16 = lines
        .next()
        .and_then(|line| line.split(' ').nth(1))
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| truncated("missing status code"))?;
    let header = |wanted: &str| {
        head.split("\r\n").skip(1).find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case(wanted)
                .then(|| value.trim().to_owned())
        })
    };
    let rest = &response[end + 4..];
    let body = if head_only {
        Vec::new()
    } else if header("transfer-encoding").is_some_and(|value| value.contains("chunked")) {
        decode_chunked(rest)?
    } else if let Some(length) = header("content-length").and_then(|text| text.parse().ok()) {
        rest.get(..length)
            .ok_or_else(|| truncated("body shorter than Content-Length"))?
            .to_vec()
    } else {
        rest.to_vec()
    };
    Ok(HttpResponse { status, body })
}

fn decode_chunked(mut rest: &[u8]) -> io::Result<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let line = rest
            .windows(2)
            .position(|two| two == b"\r\n")
            .ok_or_else(|| truncated("chunk"))?;
        let size = std::str::from_utf8(&rest[..line])
            .ok()
            .and_then(|text| {
                usize::from_str_radix(text.split(';').next().unwrap_or("").trim(), 16).ok()
            })
            .ok_or_else(|| truncated("chunk size"))?;
        rest = &rest[line + 2..];
        if size == 0 {
            return Ok(body);
        }
        body.extend_from_slice(rest.get(..size).ok_or_else(|| truncated("chunk"))?);
        rest = rest.get(size + 2..).ok_or_else(|| truncated("chunk end"))?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_response_is_an_error() {
        let complete = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\nabc\r\n2\r\nde\r\n0\r\n\r\n";
        assert_eq!(parse(complete, false).unwrap().body, b"abcde");
        for length in 0..complete.len() - 4 {
            assert!(parse(&complete[..length], false).is_err(), "{length}");
        }
        assert!(parse(b"HTTP/1.1 200 OK\r\ncontent-length: 3\r\n\r\nab", false).is_err());
    }
}
