//! What the gateway answers itself: the platform's one shape of errors, with the value, what is allowed and
//! what to do.

use crate::core::{Failure, RequestTarget, RouteError};
use crate::metrics;
use crate::upstream::request_body::BodyError;
use bytes::Bytes;
use http::{HeaderValue, Response, StatusCode, header};
use platform_proto::http::ErrorBody;
use std::time::Duration;

/// An answer that no replica gave.
#[derive(Debug)]
pub struct Rejection {
    status: StatusCode,
    // Apart: an answer's way is as wide as the widest that it may bring.
    body: Box<ErrorBody>,
    retry_after_s: Option<u64>,
}

impl Rejection {
    fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self {
            status,
            body: Box::new(ErrorBody {
                code: code.to_owned(),
                message: message.into(),
                ..ErrorBody::default()
            }),
            retry_after_s: None,
        }
    }

    fn unavailable(message: impl Into<String>) -> Self {
        Self {
            retry_after_s: Some(1),
            ..Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
        }
    }

    fn allowed(mut self, allowed: impl Into<String>) -> Self {
        self.body.allowed = Some(allowed.into());
        self
    }

    fn hint(mut self, hint: impl Into<String>) -> Self {
        self.body.hint = Some(hint.into());
        self
    }

    /// Nobody who is known calls.
    pub fn unauthenticated(has_token: bool) -> Self {
        let message = match has_token {
            true => "the token is unknown, expired or revoked",
            false => "no token was given",
        };
        Self::new(StatusCode::UNAUTHORIZED, "unauthenticated", message)
            .allowed("Authorization: Bearer TOKEN")
            .hint("use a platform token; create one with: platform tokens create")
    }

    /// The coordinator cannot be asked who calls.
    pub fn auth_unavailable() -> Self {
        Self::unavailable("cannot validate the token: the coordinator is unavailable")
            .hint("tokens used in the last few minutes still work; try again later")
    }

    /// The tenant sends more than it may.
    pub fn rate_limited(tenant: &str, per_second: u32, wait: Duration) -> Self {
        let message =
            format!("tenant {tenant} exceeded the rate limit of {per_second} requests per second");
        Self {
            retry_after_s: Some(wait.as_secs() + 1),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, "refused", message)
                .allowed(format!("{per_second} requests per second per tenant"))
                .hint("send several rows in one request")
        }
    }

    /// The gateway has as many requests in progress as it can take.
    pub fn overloaded(max_requests: u32) -> Self {
        Self::unavailable("this gateway has too many requests in progress")
            .allowed(format!("{max_requests} concurrent requests"))
            .hint("the request was not processed; try again in a moment")
    }

    /// The request has too many headers.
    pub fn too_many_headers(count: usize, limit: usize) -> Self {
        let status = StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE;
        Self::new(
            status,
            "too-large",
            format!("the request has {count} headers"),
        )
        .allowed(format!("{limit} headers"))
    }

    /// The body did not come whole.
    pub fn invalid_body(error: &BodyError) -> Self {
        match error {
            BodyError::TooLarge(bytes) => Self::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                "too-large",
                error.to_string(),
            )
            .allowed(format!("{bytes} bytes"))
            .hint("send fewer rows per request"),
            BodyError::Incomplete => {
                Self::new(StatusCode::BAD_REQUEST, "invalid", error.to_string())
            }
        }
    }

    /// The path cannot be passed on.
    pub fn invalid_path(path: &str) -> Self {
        let message = format!("the path {:?} is malformed", truncate(path));
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
            .allowed("/NAME or /NAME/vN, optionally followed by a path")
    }

    /// The body took too long to come.
    pub fn body_timeout() -> Self {
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "invalid",
            "timed out reading the request body",
        )
    }

    /// Nobody can answer what is asked.
    pub fn no_route(target: &RequestTarget<'_>, reason: &RouteError) -> Self {
        let model = truncate(target.model);
        let versions = |versions: &[u64]| {
            let paths = versions
                .iter()
                .map(|version| format!("/{model}/v{version}"));
            paths.collect::<Vec<_>>().join(", ")
        };
        match reason {
            RouteError::NoTable => {
                Self::unavailable("the gateway has not received a routing table yet")
                    .hint("check that the coordinator is running, and try again in a moment")
            }
            RouteError::NoModel(served) if served.is_empty() => Self::new(
                StatusCode::NOT_FOUND,
                "not-found",
                format!("no model {model:?} is served"),
            )
            .allowed("none: no models are deployed")
            .hint("serve a registered model with: platform deploy NAME"),
            RouteError::NoModel(served) => Self::new(
                StatusCode::NOT_FOUND,
                "not-found",
                format!("no model {model:?} is served"),
            )
            .allowed(format!("/{}", served.join(", /")))
            .hint("serve a registered model with: platform deploy NAME"),
            RouteError::NoVersion(served) => {
                let version = target.version.unwrap_or_default();
                let message = format!("version {version} of {model} is not served");
                Self::new(StatusCode::NOT_FOUND, "not-found", message)
                    .allowed(format!("/{model}, {}", versions(served)))
                    .hint("see its versions with: platform models show NAME")
            }
            RouteError::NotReady(served) if target.version.is_none() && !served.is_empty() => {
                Self::unavailable(format!("no production version of {model} is ready"))
                    .allowed(versions(served))
                    .hint("try again in a moment, or request a specific version")
            }
            RouteError::NotReady(_) | RouteError::AllTried => {
                Self::unavailable(format!("no replica of {model} is ready"))
                    .hint("replicas may still be starting; try again in a moment")
            }
        }
    }

    /// A replica failed, and the request may not or cannot be sent to another.
    pub fn replica_failed(target: &RequestTarget<'_>, failure: Failure) -> Self {
        let model = truncate(target.model);
        match failure {
            Failure::NoConnection | Failure::AgentDown | Failure::NotTaken | Failure::Refused => {
                Self::unavailable(format!("no replica of {model} accepted the request"))
                    .hint("the request was not processed; try again in a moment")
            }
            Failure::NoAnswer => Self::new(
                StatusCode::BAD_GATEWAY,
                "unavailable",
                format!("the replica of {model} closed the connection before responding"),
            )
            .hint("the request may have been processed; retry only if it is safe to repeat"),
            Failure::Silent => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unavailable",
                format!("timed out waiting for a response from {model}"),
            )
            .hint("the model may still be processing the request; send fewer rows per request, or use streaming \
             for text generation"),
        }
    }

    /// A replica's own program ended while it had the request.
    pub fn replica_crashed(target: &RequestTarget<'_>, cause: &str) -> Self {
        let model = truncate(target.model);
        let message = format!("the replica of {model} crashed before responding: {cause}");
        Self::new(StatusCode::BAD_GATEWAY, "unavailable", message).hint(format!(
            "the request may have caused the crash; see the logs with: platform deployments logs {model}"
        ))
    }

    /// Status that the caller is given.
    pub fn status(&self) -> StatusCode {
        self.status
    }

    /// The answer.
    pub fn into_response(self) -> Response<Bytes> {
        metrics::record_rejection(self.status);
        let body = serde_json::to_vec(&self.body).unwrap_or_default();
        let mut response = Response::new(Bytes::from(body));
        *response.status_mut() = self.status;
        let headers = response.headers_mut();
        headers.insert(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        );
        if let Some(seconds) = self.retry_after_s {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if self.status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

/// What a caller wrote, short enough to be repeated to it.
fn truncate(name: &str) -> String {
    name.chars().take(80).collect()
}
