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
            .hint("a token of the platform opens its models: platform tokens create")
    }

    /// The coordinator cannot be asked who calls.
    pub fn auth_unavailable() -> Self {
        Self::unavailable("the coordinator cannot be asked whom this token speaks for")
            .hint("tokens that were used within the last minutes go on working; try again later")
    }

    /// The tenant sends more than it may.
    pub fn rate_limited(tenant: &str, per_second: u32, wait: Duration) -> Self {
        let message = format!("{tenant} sends more than {per_second} requests a second");
        Self {
            retry_after_s: Some(wait.as_secs() + 1),
            ..Self::new(StatusCode::TOO_MANY_REQUESTS, "refused", message)
                .allowed(format!("{per_second} requests a second for each tenant"))
                .hint("send several rows in one request")
        }
    }

    /// The gateway has as many requests in progress as it can take.
    pub fn overloaded(max_requests: u32) -> Self {
        Self::unavailable("this gateway has too many requests in progress")
            .allowed(format!("{max_requests} requests at once"))
            .hint("nothing was begun: try again in a moment")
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
            .hint("send fewer rows at once"),
            BodyError::Incomplete => {
                Self::new(StatusCode::BAD_REQUEST, "invalid", error.to_string())
            }
        }
    }

    /// The path cannot be passed on.
    pub fn invalid_path(path: &str) -> Self {
        let message = format!("the path {:?} is malformed", truncate(path));
        Self::new(StatusCode::BAD_REQUEST, "invalid", message)
            .allowed("/NAME or /NAME/vN, and what follows")
    }

    /// The body took too long to come.
    pub fn body_timeout() -> Self {
        Self::new(
            StatusCode::REQUEST_TIMEOUT,
            "invalid",
            "the body did not come in time",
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
                Self::unavailable("this gateway has not heard yet what is served")
                    .hint("is the coordinator up? try again in a moment")
            }
            RouteError::NoModel(served) if served.is_empty() => Self::new(
                StatusCode::NOT_FOUND,
                "not-found",
                format!("no model {model:?} is served"),
            )
            .allowed("none: nothing is served")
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
                Self::unavailable(format!(
                    "no version of {model} that takes production traffic is ready"
                ))
                .allowed(versions(served))
                .hint("try again in a moment, or ask a version by its name")
            }
            RouteError::NotReady(_) | RouteError::AllTried => {
                Self::unavailable(format!("no replica of {model} is ready"))
                    .hint("they may just be starting; try again in a moment")
            }
        }
    }

    /// A replica failed, and the request may not or cannot be sent to another.
    pub fn replica_failed(target: &RequestTarget<'_>, failure: Failure) -> Self {
        let model = truncate(target.model);
        match failure {
            Failure::NoConnection | Failure::AgentDown | Failure::NotTaken | Failure::Refused => {
                Self::unavailable(format!("no replica of {model} took the request"))
                    .hint("nothing was begun: try again in a moment")
            }
            Failure::NoAnswer => Self::new(
                StatusCode::BAD_GATEWAY,
                "unavailable",
                format!("the replica of {model} broke off before it answered"),
            )
            .hint("it may have begun with the request: send it again only if that does no harm"),
            Failure::Silent => Self::new(
                StatusCode::GATEWAY_TIMEOUT,
                "unavailable",
                format!("{model} did not answer in time"),
            )
            .hint("it may still be at it; send fewer rows at once, or have a text streamed"),
        }
    }

    /// A replica's own program ended while it had the request.
    pub fn replica_crashed(target: &RequestTarget<'_>, cause: &str) -> Self {
        let model = truncate(target.model);
        let message = format!("the replica of {model} ended before it answered: {cause}");
        Self::new(StatusCode::BAD_GATEWAY, "unavailable", message).hint(format!(
            "the request may be the cause; what it wrote: platform deployments logs {model}"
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
