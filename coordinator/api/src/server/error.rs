//! API errors: an HTTP status and a JSON body with a message, the allowed values and a hint.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use coordinator_admission::{Rejection, RejectionKind};
use coordinator_delivery::DeliveryError;
use coordinator_driver::ProposeError;
use coordinator_replica::garbage::Incomplete;
use coordinator_reports::friction::FrictionCause;
use coordinator_services::blobs::CollectError;
use coordinator_services::credentials::secrets::RandomError;
use coordinator_services::datasets::DataError;
use coordinator_sso::SsoError;
use coordinator_tracking::{BlobError, TrackingError};
use platform_proto::http::ErrorBody;
use platform_spec::{InvalidName, InvalidValue};
use std::borrow::Cow;

#[derive(Debug)]
pub struct ApiError {
    pub status: StatusCode,
    pub body: ErrorBody,
}

impl ApiError {
    /// Creates an error without a list of allowed values or a hint.
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self {
            status,
            body: ErrorBody {
                code: code.to_owned(),
                message: message.into(),
                ..ErrorBody::default()
            },
        }
    }

    pub fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.body.allowed = Some(allowed.into());
        self
    }

    /// Sets the suggested next step.
    pub fn hint(mut self, hint: impl Into<String>) -> Self {
        self.body.hint = Some(hint.into());
        self
    }

    /// Creates a 400 Bad Request error.
    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
    }

    /// Creates a 404 Not Found error.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "not-found", message)
    }

    /// Creates a 403 Forbidden error.
    pub fn forbidden(message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, "forbidden", message)
    }

    /// Creates a 503 Service Unavailable error. A mutation may or may not have been applied.
    pub fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
    }

    /// Creates a 500 Internal Server Error.
    pub fn internal(message: impl Into<String>) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(mut self) -> Response {
        let ErrorBody {
            message,
            allowed,
            hint,
            ..
        } = &mut self.body;
        for text in [Some(message), allowed.as_mut(), hint.as_mut()]
            .into_iter()
            .flatten()
        {
            *text = shorten(text);
        }

        // Attach the error's cause to the response, so that middleware can count it for `platform friction`.
        let cause = FrictionCause::from_error(&self.body.code, &self.body.message);
        let body = Extension(self.body.clone());
        (self.status, Extension(cause), body, Json(self.body)).into_response()
    }
}

/// Appends to the hint of an [`ApiError`]'s response. Other responses are returned unchanged.
pub(super) fn with_further_hint(mut response: Response, further: &str) -> Response {
    let Some(mut body) = response.extensions_mut().remove::<ErrorBody>() else {
        return response;
    };
    body.hint = Some(match body.hint {
        Some(hint) => format!("{hint} ({further})"),
        None => further.to_owned(),
    });
    (response.status(), Json(body)).into_response()
}

/// Maximum size of one word in an error. Paths and URLs fit.
const MAX_WORD_BYTES: usize = 400;
/// Maximum size of each text of an error.
const MAX_TEXT_BYTES: usize = 4_000;

/// Shortens the text of an error, which may quote a value of any size from the request.
pub fn shorten(text: &str) -> String {
    let words: Vec<_> = text
        .split(' ')
        .map(|word| elide(word, MAX_WORD_BYTES))
        .collect();
    elide(&words.join(" "), MAX_TEXT_BYTES).into_owned()
}

/// Removes the middle of a long text, because an error's reason may precede or follow the value.
fn elide(text: &str, max_bytes: usize) -> Cow<'_, str> {
    if text.len() <= max_bytes {
        return Cow::Borrowed(text);
    }
    let head = text.floor_char_boundary(max_bytes / 2);
    let tail = text.ceil_char_boundary(text.len() - max_bytes / 4);
    Cow::Owned(format!(
        "{}…[{} bytes omitted]…{}",
        &text[..head],
        tail - head,
        &text[tail..]
    ))
}

/// Maximum size of an axum rejection message that is read. It may quote most of the request.
const MAX_REJECTION_BYTES: usize = 16 << 20;

/// Converts axum's plain-text rejections (malformed body, query or path, or wrong method) to JSON errors.
pub async fn normalize_rejection(response: Response) -> Response {
    let status = response.status();
    let plain = response
        .headers()
        .get(header::CONTENT_TYPE)
        .is_none_or(|kind| kind.as_bytes().starts_with(b"text/plain"));
    if !(status.is_client_error() && plain) {
        return response;
    }
    // HEAD and 405 responses have no body, so fall back to the status text.
    let text = axum::body::to_bytes(response.into_body(), MAX_REJECTION_BYTES)
        .await
        .map_or_else(
            |_| String::new(),
            |text| String::from_utf8_lossy(&text).into_owned(),
        );
    let reason = status.canonical_reason().unwrap_or("refused");
    let message = if text.is_empty() {
        reason.to_lowercase()
    } else {
        text
    };
    match status {
        StatusCode::METHOD_NOT_ALLOWED => ApiError::new(status, "invalid", message),
        StatusCode::NOT_FOUND => ApiError::not_found(message),
        StatusCode::PAYLOAD_TOO_LARGE => ApiError::new(status, "too-large", message),
        _ => ApiError::invalid(message),
    }
    .into_response()
}

impl From<DeliveryError> for ApiError {
    fn from(error: DeliveryError) -> Self {
        let mut invalid = Self::invalid(error.message);
        invalid.body.hint = error.hint;
        invalid
    }
}

impl From<SsoError> for ApiError {
    fn from(error: SsoError) -> Self {
        tracing::warn!(%error, "SSO login failed");
        match error {
            SsoError::Unavailable(message) => Self::unavailable(message).hint("try again later"),
            other => Rejection::refused(other.to_string())
                .hint("log in again; if it still fails, contact a platform administrator")
                .into(),
        }
    }
}

impl From<Rejection> for ApiError {
    fn from(rejection: Rejection) -> Self {
        let (status, code) = match rejection.kind {
            RejectionKind::Invalid => (StatusCode::BAD_REQUEST, "invalid"),
            RejectionKind::Refused => (StatusCode::UNPROCESSABLE_ENTITY, "refused"),
            RejectionKind::NotFound => (StatusCode::NOT_FOUND, "not-found"),
            RejectionKind::Conflict => (StatusCode::CONFLICT, "conflict"),
        };
        Self {
            status,
            body: ErrorBody {
                code: code.to_owned(),
                message: rejection.message,
                allowed: rejection.allowed,
                hint: rejection.hint,
                watermark: None,
            },
        }
    }
}

impl From<InvalidValue> for ApiError {
    fn from(error: InvalidValue) -> Self {
        Rejection::from(error).into()
    }
}

impl From<InvalidName> for ApiError {
    fn from(error: InvalidName) -> Self {
        Self::invalid(error.to_string()).allowed(error.allowed)
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        match error {
            ProposeError::NotSupported { .. } => {
                Self::new(StatusCode::CONFLICT, "conflict", error.to_string()).hint(
                    "upgrade every coordinator first; check their versions with: platform cluster status",
                )
            }
            _ => Self::unavailable(error.to_string()).hint("try again with the same idempotency key"),
        }
    }
}

impl From<RandomError> for ApiError {
    fn from(error: RandomError) -> Self {
        Self::internal(error.to_string())
    }
}

impl From<TrackingError> for ApiError {
    fn from(error: TrackingError) -> Self {
        match error {
            TrackingError::Gap { watermark, .. } => {
                let mut conflict = Self::new(StatusCode::CONFLICT, "conflict", error.to_string());
                conflict.body.watermark = Some(watermark);
                conflict
            }
            TrackingError::Invalid(_) => Self::invalid(error.to_string()),
            TrackingError::TooLarge { .. } => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too-large",
                error.to_string(),
            ),
            TrackingError::Damaged(_) => {
                tracing::error!(%error, "tracking store is corrupt");
                Self::internal(error.to_string())
            }
            other => {
                tracing::error!(error = %other, "tracking store request failed");
                let next = match other {
                    TrackingError::Unusable(_) => "an operator must repair the tracking store",
                    _ => "try again later",
                };
                Self::unavailable(other.to_string()).hint(format!(
                    "runs continue, and their tracking data is buffered on their nodes; {next}"
                ))
            }
        }
    }
}

impl From<BlobError> for ApiError {
    fn from(error: BlobError) -> Self {
        let message = error.to_string();
        match error {
            BlobError::Name(_) | BlobError::Mismatch { .. } | BlobError::Source(_) => {
                Self::invalid(message)
            }
            BlobError::TooLarge { .. } => {
                Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too-large", message)
            }
            BlobError::NotFound(_) | BlobError::Damaged { .. } => Self::not_found(message),
            BlobError::DiskFull | BlobError::Unavailable(_) => {
                tracing::error!(error = message, "artifact store request failed");
                Self::unavailable(message)
            }
        }
    }
}

impl From<DataError> for ApiError {
    fn from(error: DataError) -> Self {
        match error {
            DataError::Rejected(rejection) => rejection.into(),
            // Not 503, which tells clients that the platform is down and that the run may have been submitted.
            DataError::SourceUnavailable(message) => Rejection::refused(message)
                .hint("check the source's address, or try again later")
                .into(),
            DataError::Database(error) => error.into(),
            DataError::Store(error) => error.into(),
        }
    }
}

impl From<CollectError> for ApiError {
    fn from(error: CollectError) -> Self {
        let message = format!("stored files cannot be deleted now: {error}");
        let hint = match error {
            CollectError::Database(error) => return error.into(),
            CollectError::Store(error) => return error.into(),
            CollectError::Log(error) => return error.into(),
            CollectError::MixedVersions => "finish the upgrade; see `platform cluster status`",
            CollectError::Paused => "try again when the backup has finished",
            CollectError::NewLeader => "try again in a minute",
            CollectError::ForeignBucket => "see `platform cluster status`",
            CollectError::Incomplete(Incomplete::Split) => {
                "start every coordinator with the same --database"
            }
            CollectError::Incomplete(Incomplete::Ahead) => "check the coordinator's --database",
            CollectError::Incomplete(_) => {
                "if no other database or backup is needed any more, run: platform storage gc --accept-lost-records"
            }
        };
        Self::new(StatusCode::CONFLICT, "conflict", message).hint(hint)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shortens_huge_values_and_keeps_the_reason() {
        assert_eq!(
            shorten("two  spaces\nand a line"),
            "two  spaces\nand a line"
        );
        for part in ["x", "€", "a b"] {
            let text = shorten(&format!("pool {:?} does not exist", part.repeat(500_000)));
            assert!(text.len() <= MAX_TEXT_BYTES);
            assert!(
                text.starts_with("pool ") && text.ends_with(" does not exist"),
                "{text}"
            );
        }
    }
}
