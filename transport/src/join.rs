//! Joins a cluster by exchanging a join token, which pins the cluster's CA, for a certificate.

use crate::HttpClient;
use crate::error::TransportError;
use crate::tls::{SigningRequest, pinned_client_config};
use crate::{Connector, connector};
use bytes::Bytes;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Method};
use http_body_util::Full;
use platform_proto::http::{AGENT_KEY, ErrorBody, JoinAnswer, JoinRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// Time to wait for a coordinator's response. Long enough to outlast a leader election, which takes a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const PREFIX: &str = "plj_";

/// A join token: a secret, and the fingerprint of the CA that the joining machine should trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// 256 random bits, hex-encoded.
    pub secret: String,
    /// Hex-encoded SHA-256 of the CA certificate.
    pub ca_fingerprint: String,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}{}.{}", self.secret, self.ca_fingerprint)
    }
}

impl FromStr for JoinToken {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (secret, ca_fingerprint) = text
            .trim()
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once('.'))
            .ok_or(())?;
        let is_hex = |part: &str| part.len() == 64 && part.bytes().all(|b| b.is_ascii_hexdigit());
        (is_hex(secret) && is_hex(ca_fingerprint))
            .then(|| Self {
                secret: secret.to_owned(),
                ca_fingerprint: ca_fingerprint.to_owned(),
            })
            .ok_or(())
    }
}

/// An error from a coordinator request.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{}", .0.message)]
    Rejected(Box<ErrorBody>),
    /// No response arrived, or it could not be parsed.
    #[error("request to {address} failed: {reason}")]
    Unavailable { address: String, reason: String },
    /// Local key or TLS setup failed.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

/// Sends a JSON request to the coordinator at `address` (`HOST:PORT`) and parses the JSON response.
pub async fn call<T: DeserializeOwned>(
    connector: Connector,
    address: &str,
    method: Method,
    path: &str,
    body: &impl Serialize,
) -> Result<T, CallError> {
    call_with_headers(connector, address, method, path, HeaderMap::new(), body).await
}

async fn call_with_headers<T: DeserializeOwned>(
    connector: Connector,
    address: &str,
    method: Method,
    path: &str,
    headers: HeaderMap,
    body: &impl Serialize,
) -> Result<T, CallError> {
    let unavailable = |reason: String| CallError::Unavailable {
        address: address.to_owned(),
        reason,
    };
    let bytes = serde_json::to_vec(body).map_err(|error| unavailable(error.to_string()))?;
    let mut request = http::Request::builder()
        .method(method)
        .uri(format!("https://{address}{path}"))
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(bytes)))
        .map_err(|error| unavailable(error.to_string()))?;
    request.headers_mut().extend(headers);
    let client = HttpClient::new(connector);
    let response = client.fetch(request, MAX_RESPONSE_BYTES, RESPONSE_TIMEOUT);
    let (status, bytes) = response.await.map_err(unavailable)?;
    if status.is_success() {
        return serde_json::from_slice(&bytes).map_err(|error| unavailable(error.to_string()));
    }
    match serde_json::from_slice(&bytes) {
        Ok(body) => Err(CallError::Rejected(Box::new(body))),
        Err(_) => Err(unavailable(format!("unexpected status {status}"))),
    }
}

/// Joins the cluster through the coordinator at `address`, and returns the new private key and the response. A joining
/// coordinator passes `own_address`, and an agent passes `agent_key`.
///
/// Fails if the token is rejected or the server belongs to another cluster.
pub async fn join(
    address: &str,
    token: &JoinToken,
    own_address: Option<String>,
    agent_key: Option<&str>,
    feature_level: u32,
) -> Result<(String, JoinAnswer), CallError> {
    let SigningRequest {
        key_pem,
        request_pem,
    } = SigningRequest::new()?;
    let connector = connector(pinned_client_config(&token.ca_fingerprint)?);
    let body = JoinRequest {
        secret: token.secret.clone(),
        certificate_request: request_pem,
        address: own_address,
        feature_level,
    };
    // The agent key goes in a header, because older coordinators reject unknown fields in the body.
    let key = agent_key.and_then(|key| HeaderValue::from_str(key).ok());
    let key = key.map(|key| (HeaderName::from_static(AGENT_KEY), key));
    let headers: HeaderMap = key.into_iter().collect();
    let mut attempts = 0;
    loop {
        attempts += 1;
        // Retrying is safe, because joining is idempotent for the same key.
        let (connector, headers) = (connector.clone(), headers.clone());
        match call_with_headers(connector, address, Method::POST, "/v1/join", headers, &body).await
        {
            Err(CallError::Unavailable { .. }) if attempts < MAX_ATTEMPTS => {
                tokio::time::sleep(RETRY_DELAY).await
            }
            response => return Ok((key_pem, response?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_round_trips_and_rejects_malformed_input() {
        let token = JoinToken {
            secret: "ab".repeat(32),
            ca_fingerprint: "12".repeat(32),
        };
        assert_eq!(token.to_string().parse(), Ok(token.clone()));
        let half = format!("plj_{}", token.secret);
        for invalid in ["", "plt_x.y", &half, &token.to_string()[..100]] {
            assert_eq!(invalid.parse::<JoinToken>(), Err(()), "{invalid}");
        }
    }
}
