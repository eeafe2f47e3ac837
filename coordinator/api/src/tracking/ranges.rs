//! Serves a blob, or the part that a `Range` header selects (RFC 9110, section 14).

use crate::server::{ApiError, App};
use axum::body::Body;
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use std::ops::Range;

/// Returns the headers that describe a blob, of which `length` bytes are sent.
pub(super) fn blob_headers(sha256: &str, length: u64) -> [(header::HeaderName, String); 3] {
    [
        (header::CONTENT_LENGTH, length.to_string()),
        (header::ACCEPT_RANGES, "bytes".to_owned()),
        (header::ETAG, etag(sha256)),
    ]
}

fn etag(sha256: &str) -> String {
    format!("\"{sha256}\"")
}

/// Responds to a GET request for a blob that the caller may read.
pub async fn serve_blob(
    app: &App,
    sha256: &str,
    size_bytes: u64,
    request: &HeaderMap,
) -> Result<Response, ApiError> {
    let is_unchanged = request
        .get(header::IF_RANGE)
        .is_none_or(|known| *known == etag(sha256));
    let range = request.get(header::RANGE).filter(|_| is_unchanged);
    let Some(range) = range.and_then(|range| parse(range.to_str().ok()?, size_bytes)) else {
        let body = Body::from_stream(app.blobs.get(sha256).await?);
        return Ok((blob_headers(sha256, size_bytes), body).into_response());
    };
    if range.is_empty() {
        let size = [(header::CONTENT_RANGE, format!("bytes */{size_bytes}"))];
        let message = format!("the range is outside the file, which has {size_bytes} bytes");
        return Ok((
            size,
            ApiError::new(StatusCode::RANGE_NOT_SATISFIABLE, "invalid", message),
        )
            .into_response());
    }
    let length = range.end - range.start;
    let position = [(
        header::CONTENT_RANGE,
        format!("bytes {}-{}/{size_bytes}", range.start, range.end - 1),
    )];
    // Only `get` verifies the checksum, so use it whenever possible.
    let content = match length == size_bytes {
        true => app.blobs.get(sha256).await?,
        false => app.blobs.get_range(sha256, range).await?,
    };
    Ok((
        StatusCode::PARTIAL_CONTENT,
        blob_headers(sha256, length),
        position,
        Body::from_stream(content),
    )
        .into_response())
}

/// Returns the selected bytes, which are empty if they lie outside the blob. Returns `None` for a header that is to be
/// ignored: one that is malformed, or has another unit or several ranges.
fn parse(header: &str, size_bytes: u64) -> Option<Range<u64>> {
    let (_, range) = header
        .split_once('=')
        .filter(|(unit, _)| unit.eq_ignore_ascii_case("bytes"))?;
    let number = |text: &str| {
        let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
        is_number.then(|| text.parse().unwrap_or(u64::MAX))
    };
    let (start, end) = match range.trim().split_once('-')? {
        ("", suffix) => (size_bytes.saturating_sub(number(suffix)?), size_bytes),
        (first, "") => (number(first)?, size_bytes),
        (first, last) if number(first)? <= number(last)? => {
            (number(first)?, number(last)?.saturating_add(1))
        }
        _ => return None,
    };
    Some(start.min(size_bytes)..end.min(size_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_clamped_or_ignored() {
        for (header, expected) in [
            ("bytes=0-0", Some(0..1)),
            ("Bytes=3-", Some(3..10)),
            ("bytes=-4", Some(6..10)),
            ("bytes=-40", Some(0..10)),
            ("bytes=2-99999999999999999999999", Some(2..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=-0", Some(10..10)),
            ("bytes=5-4", None),
            ("bytes=0-1,4-5", None),
            ("bytes=-", None),
            ("lines=1-2", None),
        ] {
            assert_eq!(parse(header, 10), expected, "{header}");
        }
    }
}
