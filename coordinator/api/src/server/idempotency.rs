//! The `Idempotency-Key` header, which lets clients retry a mutation safely.

use super::error::ApiError;
use axum::extract::FromRequestParts;
use axum::http::HeaderValue;
use axum::http::request::Parts;
use platform_proto::http::IDEMPOTENCY_KEY;
use std::convert::Infallible;

pub const MAX_KEY_BYTES: usize = 200;

/// The raw header value. Validation is deferred to the handler, so that authorization errors take precedence.
#[derive(Default)]
pub struct IdempotencyKey(Option<HeaderValue>);

impl<S: Sync> FromRequestParts<S> for IdempotencyKey {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Infallible> {
        Ok(Self(parts.headers.get(IDEMPOTENCY_KEY).cloned()))
    }
}

impl IdempotencyKey {
    /// Returns the error for a key that was already used for a different operation.
    pub fn reused() -> ApiError {
        let message = "this idempotency key was already used for a different request";
        ApiError::new(axum::http::StatusCode::CONFLICT, "conflict", message)
            .hint("use a new key for each request")
    }

    /// Validates and returns the key, if the client sent one.
    pub fn validate(&self) -> Result<Option<String>, ApiError> {
        let Some(value) = &self.0 else {
            return Ok(None);
        };
        let text = value.to_str().unwrap_or("");
        if text.is_empty() || text.len() > MAX_KEY_BYTES {
            return Err(ApiError::invalid("invalid idempotency key")
                .allowed(format!("1 to {MAX_KEY_BYTES} visible ASCII characters")));
        }
        Ok(Some(text.to_owned()))
    }
}
