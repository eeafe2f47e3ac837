//! Error responses in MLflow's format: an error code and a message.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use coordinator_api::server::ApiError;
use coordinator_api::server::error::shorten;
use coordinator_services::credentials::secrets::RandomError;
use coordinator_tracking::{BlobError, TrackingError};
use serde_json::json;

#[derive(Debug)]
pub struct MlflowError {
    status: StatusCode,
    code: &'static str,
    message: String,
}

impl MlflowError {
    fn new(status: StatusCode, code: &'static str, message: impl Into<String>) -> Self {
        Self {
            status,
            code,
            message: message.into(),
        }
    }

    pub fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "INVALID_PARAMETER_VALUE", message)
    }

    pub fn not_found(message: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "RESOURCE_DOES_NOT_EXIST", message)
    }

    pub fn unknown(kind: &str, name: &str) -> Self {
        let excerpt: String = name.chars().take(80).collect();
        Self::not_found(format!("{kind} {excerpt:?} does not exist"))
    }

    pub fn is_not_found(&self) -> bool {
        self.status == StatusCode::NOT_FOUND
    }

    pub fn already_exists(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "RESOURCE_ALREADY_EXISTS", message)
    }

    /// Returns the error that makes clients upload a file in one request. Older clients match its exact text.
    pub fn no_multipart_upload() -> Self {
        Self::new(
            StatusCode::NOT_IMPLEMENTED,
            "NOT_IMPLEMENTED",
            "Multipart upload is not supported for the current artifact repository",
        )
    }

    /// Returns the error code that makes clients fall back to an older endpoint.
    pub fn no_endpoint() -> Self {
        Self::new(
            StatusCode::NOT_FOUND,
            "ENDPOINT_NOT_FOUND",
            "this MLflow endpoint is not supported",
        )
    }
}

impl IntoResponse for MlflowError {
    fn into_response(self) -> Response {
        let body = json!({ "error_code": self.code, "message": shorten(&self.message) });
        (self.status, Json(body)).into_response()
    }
}

impl From<ApiError> for MlflowError {
    fn from(error: ApiError) -> Self {
        let code = match error.status {
            StatusCode::UNAUTHORIZED => "UNAUTHENTICATED",
            StatusCode::FORBIDDEN => "PERMISSION_DENIED",
            StatusCode::NOT_FOUND => "RESOURCE_DOES_NOT_EXIST",
            StatusCode::CONFLICT => "RESOURCE_CONFLICT",
            StatusCode::SERVICE_UNAVAILABLE => "TEMPORARILY_UNAVAILABLE",
            status if status.is_client_error() => "INVALID_PARAMETER_VALUE",
            _ => "INTERNAL_ERROR",
        };
        let body = error.body;
        let allowed = body.allowed.map(|allowed| format!("; allowed: {allowed}"));
        let hint = body.hint.map(|hint| format!("; {hint}"));
        let message = [Some(body.message), allowed, hint];
        Self::new(
            error.status,
            code,
            message.into_iter().flatten().collect::<String>(),
        )
    }
}

impl From<TrackingError> for MlflowError {
    fn from(error: TrackingError) -> Self {
        match error {
            TrackingError::NotFound(message) => Self::not_found(message),
            TrackingError::Exists(message) => Self::already_exists(message),
            other => ApiError::from(other).into(),
        }
    }
}

impl From<BlobError> for MlflowError {
    fn from(error: BlobError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<RandomError> for MlflowError {
    fn from(error: RandomError) -> Self {
        ApiError::from(error).into()
    }
}
