//! How a newcomer gets its certificate: by a join token, which names the cluster's authority.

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

/// An answer that takes longer is not coming; elections end within a few seconds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 1024 * 1024;
const MAX_ATTEMPTS: u32 = 5;
const RETRY_DELAY: Duration = Duration::from_millis(500);
const PREFIX: &str = "plj_";

/// A join token as people pass it on: the secret, and the fingerprint of the authority, so that the
/// newcomer knows whom to trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// 256 random bits, hex.
    pub secret: String,
    /// SHA-256 of the authority's certificate, hex.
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

/// Why a call came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The other end said no, and why.
    #[error("{}", .0.message)]
    Rejected(Box<ErrorBody>),
    /// Nobody answered, or not in a way that we know.
    #[error("request to {address} failed: {reason}")]
    Unavailable {
        /// Asked.
        address: String,
        /// Why.
        reason: String,
    },
    /// Our own side.
    #[error(transparent)]
    Transport(#[from] TransportError),
}

/// One call with a JSON body to the coordinator at `HOST:PORT`, and its JSON answer.
///
/// # Errors
///
/// A refusal with its reason, or silence.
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

/// Joins the cluster of which `address` is a coordinator, and answers the key that was certified. A
/// coordinator says where it will be reached itself, and an agent shows its key.
///
/// # Errors
///
/// The token does not let this party in, or the server is of another cluster.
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
    // Not in the body: a coordinator of an earlier version refuses fields that it does not know.
    let key = agent_key.and_then(|key| HeaderValue::from_str(key).ok());
    let key = key.map(|key| (HeaderName::from_static(AGENT_KEY), key));
    let headers: HeaderMap = key.into_iter().collect();
    let mut attempts = 0;
    loop {
        attempts += 1;
        // An answer that was lost is given again, to the same key.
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
