//! Header forwarding. Hop-by-hop headers and the client's credentials are stripped.

use super::browser::{Site, cookies, strip_reserved_cookies};
use super::caller::Caller;
use bytes::Bytes;
use http::Uri;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};

pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
/// The header in which Anthropic's clients send their token.
pub const API_KEY: HeaderName = HeaderName::from_static("x-api-key");
const CALLER_USER: HeaderName = HeaderName::from_static("x-platform-user");
const CALLER_TENANT: HeaderName = HeaderName::from_static("x-platform-tenant");
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");
const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");
const PROXY_CONNECTION: HeaderName = HeaderName::from_static("proxy-connection");
const MAX_REQUEST_ID_LEN: usize = 128;

/// Where a request came from, as reported in the `x-forwarded-*` headers.
#[derive(Debug, Clone)]
pub struct Origin {
    pub address: HeaderValue,
    /// `http` or `https`.
    pub scheme: HeaderValue,
    /// The listener that accepted the connection.
    pub site: Site,
}

/// Returns the client's request id if it is valid, or else generates one.
pub fn request_id(incoming: &HeaderMap, generate: impl FnOnce() -> HeaderValue) -> HeaderValue {
    let incoming = incoming
        .get(REQUEST_ID)
        .filter(|value| is_request_id(value));
    incoming.cloned().unwrap_or_else(generate)
}

/// Formats `GATEWAY-NUMBER` with a hexadecimal number. Avoids `format!`, which took 2 % of a request's instructions.
pub fn numbered_request_id(gateway: &str, number: u64) -> HeaderValue {
    let digits = number.max(1).ilog2() / 4 + 1;
    let mut id = Vec::with_capacity(gateway.len() + 32);
    id.extend_from_slice(gateway.as_bytes());
    id.push(b'-');
    let digit = |place: u32| b"0123456789abcdef"[(number >> (4 * place)) as usize % 16];
    id.extend((0..digits).rev().map(digit));
    HeaderValue::from_maybe_shared(Bytes::from(id)).unwrap_or(HeaderValue::from_static("unnamed"))
}

/// Rewrites the headers of an HTTP/2 request as HTTP/1.1 needs them (RFC 9113, 8.2.3 and 8.3.1): the authority as `host`,
/// and all cookies in one header.
pub fn from_http2(headers: &mut HeaderMap, uri: &Uri) {
    if let Some(authority) = uri.authority()
        && let Ok(host) = HeaderValue::from_str(authority.as_str())
    {
        headers.insert(header::HOST, host);
    }
    let cookies = headers.get_all(header::COOKIE);
    if cookies.iter().nth(1).is_some() {
        let cookies: Vec<&[u8]> = cookies.iter().map(HeaderValue::as_bytes).collect();
        if let Ok(joined) = HeaderValue::from_bytes(&cookies.join(&b"; "[..])) {
            headers.insert(header::COOKIE, joined);
        }
    }
}

/// Makes `x-api-key` the bearer token of a request without another credential. Otherwise that header is the app's own.
pub fn api_key_to_bearer(headers: &mut HeaderMap, site: Site) {
    if !headers.contains_key(header::AUTHORIZATION)
        && cookies(headers, site.cookie()).next().is_none()
        && let Some(key) = headers.remove(API_KEY)
        && let Ok(bearer) = HeaderValue::from_bytes(&[b"Bearer ", key.as_bytes()].concat())
    {
        headers.insert(header::AUTHORIZATION, bearer);
    }
}

/// Adds the caller's name and tenant to the result of [`upstream_headers`].
pub fn name_caller(upstream: &mut HeaderMap, caller: &Caller) {
    let [user, tenant] = caller.header_values.clone();
    upstream.insert(CALLER_USER, user);
    upstream.insert(CALLER_TENANT, tenant);
}

/// Accepts any separators, because WSGI and CGI servers read `x_platform_user` as `x-platform-user`.
fn is_caller_header(name: &HeaderName) -> bool {
    let name = name.as_str();
    name.get(2..10) == Some("platform")
        && name.starts_with('x')
        && matches!(name.get(11..), Some("user" | "tenant"))
}

fn is_hop_by_hop(name: &HeaderName) -> bool {
    matches!(
        *name,
        header::CONNECTION
            | header::TE
            | header::TRAILER
            | header::TRANSFER_ENCODING
            | header::UPGRADE
            | header::PROXY_AUTHENTICATE
            | header::PROXY_AUTHORIZATION
    ) || *name == KEEP_ALIVE
        || *name == PROXY_CONNECTION
}

/// Builds the headers to send to a replica. The original map is left intact for retries.
pub fn upstream_headers(incoming: &HeaderMap, origin: &Origin, id: HeaderValue) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(incoming.len() + 6);
    for (name, value) in incoming {
        // Strip the platform token, because models are untrusted code, and `expect`, which the gateway handles.
        let is_stripped = is_hop_by_hop(name)
            || *name == header::AUTHORIZATION
            || *name == header::EXPECT
            || is_caller_header(name)
            || *name == FORWARDED_PROTO
            || *name == FORWARDED_HOST;
        if !is_stripped {
            headers.append(name, value.clone());
        }
    }
    remove_connection_options(&mut headers, incoming);
    strip_reserved_cookies(&mut headers);
    headers.insert(REQUEST_ID, id);
    let chain = match headers.get(FORWARDED_FOR) {
        None => origin.address.clone(),
        Some(_) => {
            let hops = headers
                .get_all(FORWARDED_FOR)
                .into_iter()
                .chain([&origin.address]);
            let hops: Vec<&[u8]> = hops.map(HeaderValue::as_bytes).collect();
            let chain = hops.join(&b", "[..]);
            HeaderValue::from_maybe_shared(Bytes::from(chain))
                .unwrap_or_else(|_| origin.address.clone())
        }
    };
    headers.insert(FORWARDED_FOR, chain);
    headers.insert(FORWARDED_PROTO, origin.scheme.clone());
    if let Some(host) = incoming.get(header::HOST) {
        headers.insert(FORWARDED_HOST, host.clone());
    }
    headers
}

pub fn strip_hop_by_hop(headers: &mut HeaderMap) {
    // Return early if there are no hop-by-hop headers, as is usual: one scan is cheaper than a lookup per name.
    if !headers.keys().any(is_hop_by_hop) {
        return;
    }
    let mut connection = HeaderMap::new();
    for value in headers.get_all(header::CONNECTION) {
        connection.append(header::CONNECTION, value.clone());
    }
    remove_connection_options(headers, &connection);
    for name in [
        header::CONNECTION,
        header::TRANSFER_ENCODING,
        header::TRAILER,
        header::UPGRADE,
        header::PROXY_AUTHENTICATE,
        KEEP_ALIVE,
        PROXY_CONNECTION,
    ] {
        headers.remove(name);
    }
}

fn remove_connection_options(headers: &mut HeaderMap, message: &HeaderMap) {
    for value in message.get_all(header::CONNECTION) {
        for name in value.as_bytes().split(|byte| *byte == b',') {
            let name = name.trim_ascii();
            // Fast path for the most common value. The `keep-alive` header is always removed.
            if name.eq_ignore_ascii_case(b"keep-alive") {
                continue;
            }
            // Keep these headers even if `Connection` lists them: removing them changes how the message is parsed.
            let protected = [header::HOST, header::CONTENT_LENGTH, header::CONTENT_TYPE];
            if let Ok(name) = HeaderName::from_bytes(name)
                && !protected.contains(&name)
            {
                headers.remove(name);
            }
        }
    }
}

fn is_request_id(value: &HeaderValue) -> bool {
    let bytes = value.as_bytes();
    (1..=MAX_REQUEST_ID_LEN).contains(&bytes.len())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for (name, value) in pairs {
            headers.append(*name, HeaderValue::from_static(value));
        }
        headers
    }

    fn forwarded(pairs: &[(&'static str, &'static str)]) -> HeaderMap {
        let origin = Origin {
            site: Site::Deployments,
            address: HeaderValue::from_static("10.0.0.7"),
            scheme: HeaderValue::from_static("https"),
        };
        upstream_headers(&map(pairs), &origin, HeaderValue::from_static("mine-7"))
    }

    #[test]
    fn strips_token_and_hop_by_hop_request_headers() {
        let headers = forwarded(&[
            ("host", "models.example"),
            ("authorization", "Bearer plt_secret"),
            ("connection", "close, X-Secret, host"),
            ("x-secret", "1"),
            ("keep-alive", "timeout=5"),
            ("te", "trailers"),
            ("transfer-encoding", "chunked"),
            ("upgrade", "websocket"),
            ("proxy-authorization", "Basic x"),
            ("expect", "100-continue"),
            ("content-type", "application/json"),
            ("accept", "a"),
            ("accept", "b"),
            ("x-request-id", "mine-7"),
            ("x-forwarded-proto", "gopher"),
            ("x-forwarded-for", "192.0.2.1"),
            ("x-forwarded-for", "192.0.2.2"),
        ]);
        let expected = map(&[
            ("host", "models.example"),
            ("content-type", "application/json"),
            ("accept", "a"),
            ("accept", "b"),
            ("x-request-id", "mine-7"),
            ("x-forwarded-for", "192.0.2.1, 192.0.2.2, 10.0.0.7"),
            ("x-forwarded-proto", "https"),
            ("x-forwarded-host", "models.example"),
        ]);
        assert_eq!(headers, expected);
    }

    #[test]
    fn generates_request_id_if_missing_or_invalid() {
        for (incoming, expected) in [
            (None, "made"),
            (Some("mine-7"), "mine-7"),
            (Some(""), "made"),
            (Some("a b"), "made"),
        ] {
            let headers = incoming.map(|incoming| (REQUEST_ID, HeaderValue::from_static(incoming)));
            let headers = HeaderMap::from_iter(headers);
            let id = request_id(&headers, || HeaderValue::from_static("made"));
            assert_eq!(id, expected, "{incoming:?}");
        }
    }

    #[test]
    fn request_id_is_hexadecimal_without_leading_zeros() {
        for number in [0, 1, 15, 16, 0xabc0, u64::MAX] {
            assert_eq!(numbered_request_id("g", number), format!("g-{number:x}"));
        }
    }

    #[test]
    fn strips_hop_by_hop_response_headers() {
        let mut headers = map(&[
            ("connection", "keep-alive"),
            ("connection", "x-inner"),
            ("x-inner", "1"),
            ("keep-alive", "timeout=5"),
            ("transfer-encoding", "chunked"),
            ("content-type", "text/event-stream"),
            ("retry-after", "1"),
        ]);
        strip_hop_by_hop(&mut headers);
        assert_eq!(
            headers,
            map(&[("content-type", "text/event-stream"), ("retry-after", "1")])
        );
    }
}
