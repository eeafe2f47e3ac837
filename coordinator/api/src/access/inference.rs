//! Forwards an inference request to a gateway, for the console, which may not contact another origin.
//!
//! The request has the caller's token, so the gateway limits and accounts it like any other. The caller chooses neither
//! host, path nor headers. A model is untrusted code that responds here from the console's origin, so only its body is
//! returned: no cookie, redirect, content type or status.

use crate::server::auth::request_secret;
use crate::server::streaming::{BodySender, OctetStream};
use crate::server::{ApiError, Call};
use crate::serving::deployments::visible_deployment;
use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Path, Query};
use coordinator_core::deployments::Deployment;
use futures::StreamExt as _;
use http::{HeaderMap, HeaderName, Method, Request, Response, StatusCode, Uri, header};
use platform_spec::Role;
use platform_transport::{HttpClient, is_loopback, root_cause};
use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::Value;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

/// The first is the default.
const PATHS: [&str; 5] = [
    "/predict",
    "/example",
    "/v1/chat/completions",
    "/v1/completions",
    "/v1/embeddings",
];
const MAX_REQUEST_BYTES: usize = 4 << 20;
const MAX_RESPONSE_BYTES: usize = 16 << 20;
const MAX_ERROR_BYTES: usize = 16 << 10;
/// Covers the complete exchange, including the start of a replica that was scaled to zero.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Leaves most streams of a follower's connection to the leader for other requests.
const MAX_IN_FLIGHT: usize = 64;
const DIRECT_HINT: &str = "send it to the model's own URL";

static IN_FLIGHT: Semaphore = Semaphore::const_new(MAX_IN_FLIGHT);
/// Trusts the system's CAs, because the cluster's CA issues no server certificates to gateways.
static CLIENT: LazyLock<HttpClient<Body>> = LazyLock::new(HttpClient::external);

/// The target of the request.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct InvokeQuery {
    /// Version to call. By default the request is routed like any other to the model's URL.
    version: Option<u64>,
    /// `/predict` (the default), `/example`, `/v1/chat/completions`, `/v1/completions` or `/v1/embeddings`.
    path: Option<String>,
}

/// POST /v1/deployments/{model}/invoke. Sends a JSON request to a model, and streams the body of its response.
pub async fn invoke(
    Call { app, identity }: Call,
    Path(name): Path<String>,
    Query(query): Query<InvokeQuery>,
    headers: HeaderMap,
    body: Body,
) -> Result<OctetStream, ApiError> {
    identity.require(Role::Viewer)?;
    let path = app
        .driver
        .read(|state| gateway_path(visible_deployment(state, &identity, &name)?, &query))?;
    let secret = request_secret(&Method::POST, &headers).unwrap_or_default();
    let permit = IN_FLIGHT.try_acquire().map_err(|_| {
        ApiError::unavailable(format!(
            "{MAX_IN_FLIGHT} requests are already being forwarded"
        ))
        .hint(DIRECT_HINT)
    })?;
    let deadline = Instant::now() + TIMEOUT;
    let exchange = async {
        let body = to_bytes(body, MAX_REQUEST_BYTES).await.map_err(|error| {
            ApiError::invalid(format!("failed to read the request: {error}"))
                .allowed(format!("at most {} MiB", MAX_REQUEST_BYTES >> 20))
                .hint(DIRECT_HINT)
        })?;
        let response = send(&app.traffic.urls(), &path, secret, body).await?;
        if response.status().is_success() {
            Ok(response.into_body())
        } else {
            Err(model_error(&name, response).await)
        }
    };
    let response = timeout_at(deadline, exchange)
        .await
        .map_err(|_| timed_out())??;
    let body = BodySender::body(1, move |sender: BodySender| async move {
        let _permit = permit;
        tokio::select! {
            copied = timeout_at(deadline, copy(response, &sender)) => copied.unwrap_or_else(|_| Err(timed_out())),
            // Dropping the response closes the connection, which makes an engine stop generating.
            () = sender.closed() => Ok(()),
        }
    });
    let headers = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // nginx would otherwise hold back streamed tokens.
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok(OctetStream::new((headers, body)))
}

fn gateway_path(deployment: &Deployment, query: &InvokeQuery) -> Result<String, ApiError> {
    let name = &deployment.model;
    let path = query.path.as_deref().unwrap_or(PATHS[0]);
    if !PATHS.contains(&path) {
        return Err(
            ApiError::invalid(format!("{path:?} is not an inference path"))
                .allowed(PATHS.join(", "))
                .hint(DIRECT_HINT),
        );
    }
    let release = query
        .version
        .or(deployment.production)
        .and_then(|version| deployment.releases.get(&version));
    let is_served = release.is_some_and(|release| !release.phase.is_ended());
    let not_served = |message: String| {
        ApiError::invalid(message).hint(format!(
            "see its releases with: platform deployments show {name}"
        ))
    };
    match query.version {
        Some(version) if is_served => Ok(format!("/{name}@{version}{path}")),
        None if is_served => Ok(format!("/{name}{path}")),
        Some(version) => Err(not_served(format!("{name} v{version} is not served"))),
        None => Err(not_served(format!("{name} has no version in production"))),
    }
}

/// Sends the request to the first gateway that accepts a connection. A request that may have arrived is not repeated.
async fn send(
    gateways: &[String],
    path: &str,
    secret: &str,
    body: Bytes,
) -> Result<Response<Body>, ApiError> {
    let mut failure = ApiError::unavailable("no gateway is connected")
        .hint("ask an administrator to start one: platform gateway");
    for gateway in gateways {
        let Some(uri) = format!("{gateway}{path}")
            .parse::<Uri>()
            .ok()
            .filter(protects_token)
        else {
            failure = ApiError::unavailable(format!("the gateway at {gateway} does not use TLS"))
                .hint("ask an administrator to give it an https:// URL: platform gateway --public-url URL");
            continue;
        };
        let request = Request::post(uri)
            .header(header::AUTHORIZATION, format!("Bearer {secret}"))
            .header(header::CONTENT_TYPE, "application/json")
            .body(Body::from(body.clone()))
            .map_err(|error| ApiError::internal(error.to_string()))?;
        let error = match CLIENT.request(request).await {
            Ok(response) => return Ok(response.map(Body::new)),
            Err(error) => error,
        };
        failure = ApiError::unavailable(format!(
            "the request to the gateway at {gateway} failed: {}",
            root_cause(&error)
        ));
        if !error.is_connect() {
            break;
        }
        failure = failure.hint("coordinators must reach this URL and trust its certificate; for a private CA, set SSL_CERT_FILE");
    }
    Err(failure)
}

fn protects_token(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https") || is_loopback(uri)
}

/// Reports every failure as 424, so that a model's 401 cannot be taken for the end of the caller's session.
async fn model_error(name: &str, response: Response<Body>) -> ApiError {
    let mut message = format!("{name} responded with {}", response.status());
    let body = to_bytes(response.into_body(), MAX_ERROR_BYTES)
        .await
        .unwrap_or_default();
    let json: Value = serde_json::from_slice(&body).unwrap_or_default();
    let error = json.get("error").unwrap_or(&json);
    let text = String::from_utf8_lossy(&body);
    let detail = error
        .get("message")
        .unwrap_or(error)
        .as_str()
        .unwrap_or(text.trim());
    if !detail.is_empty() {
        message = format!("{message}: {detail}");
    }
    let failure = ApiError::new(StatusCode::FAILED_DEPENDENCY, "model-error", message);
    match error["hint"].as_str() {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}

/// An error aborts the caller's response, so that a truncated body never looks complete.
async fn copy(response: Body, sender: &BodySender) -> Result<(), ApiError> {
    let mut chunks = response.into_data_stream();
    let mut total_bytes = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| ApiError::unavailable(error.to_string()))?;
        total_bytes += chunk.len();
        if total_bytes > MAX_RESPONSE_BYTES {
            return Err(ApiError::unavailable("the response is too large"));
        }
        if !sender.send(chunk).await {
            break;
        }
    }
    Ok(())
}

fn timed_out() -> ApiError {
    ApiError::unavailable(format!(
        "the model did not respond within {} s",
        TIMEOUT.as_secs()
    ))
    .hint(DIRECT_HINT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_leaves_the_machine_only_over_tls() {
        for (url, expected) in [
            ("https://models.example", true),
            ("http://127.0.0.1:7480", true),
            ("http://models.example", false),
        ] {
            assert_eq!(protects_token(&Uri::from_static(url)), expected, "{url}");
        }
    }
}
