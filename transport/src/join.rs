//! How a newcomer gets its certificate: by a join token, which names the cluster's authority.

use crate::HttpClient;
use crate::error::TransportError;
use crate::tls::{Request, joining_config};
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
const ANSWER_WITHIN: Duration = Duration::from_secs(20);
const LARGEST_ANSWER_BYTES: usize = 1024 * 1024;
const TRIES: u32 = 5;
const PAUSE: Duration = Duration::from_millis(500);
const PREFIX: &str = "plj_";

/// A join token as people pass it on: the secret, and the fingerprint of the authority, so that the
/// newcomer knows whom to trust.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// 256 random bits, hex.
    pub secret: String,
    /// SHA-256 of the authority's certificate, hex.
    pub authority: String,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}{}.{}", self.secret, self.authority)
    }
}

impl FromStr for JoinToken {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (secret, authority) = text
            .trim()
            .strip_prefix(PREFIX)
            .and_then(|rest| rest.split_once('.'))
            .ok_or(())?;
        let is_hex = |part: &str| part.len() == 64 && part.bytes().all(|b| b.is_ascii_hexdigit());
        (is_hex(secret) && is_hex(authority))
            .then(|| Self {
                secret: secret.to_owned(),
                authority: authority.to_owned(),
            })
            .ok_or(())
    }
}

/// Why a call came to nothing.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The other end said no, and why.
    #[error("{}", .0.message)]
    Refused(Box<ErrorBody>),
    /// Nobody answered, or not in a way that we know.
    #[error("no answer from {address}: {why}")]
    Silent {
        /// Asked.
        address: String,
        /// Why.
        why: String,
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
    call_with(connector, address, method, path, HeaderMap::new(), body).await
}

async fn call_with<T: DeserializeOwned>(
    connector: Connector,
    address: &str,
    method: Method,
    path: &str,
    headers: HeaderMap,
    body: &impl Serialize,
) -> Result<T, CallError> {
    let silent = |why: String| CallError::Silent {
        address: address.to_owned(),
        why,
    };
    let bytes = serde_json::to_vec(body).map_err(|error| silent(error.to_string()))?;
    let mut request = http::Request::builder()
        .method(method)
        .uri(format!("https://{address}{path}"))
        .header(CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(bytes)))
        .map_err(|error| silent(error.to_string()))?;
    request.headers_mut().extend(headers);
    let client = HttpClient::new(connector);
    let response = client.fetch(request, LARGEST_ANSWER_BYTES, ANSWER_WITHIN);
    let (status, bytes) = response.await.map_err(silent)?;
    if status.is_success() {
        return serde_json::from_slice(&bytes).map_err(|error| silent(error.to_string()));
    }
    match serde_json::from_slice(&bytes) {
        Ok(body) => Err(CallError::Refused(Box::new(body))),
        Err(_) => Err(silent(format!("it answered {status}"))),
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
    let Request {
        key_pem,
        request_pem,
    } = Request::new()?;
    let connector = connector(joining_config(&token.authority)?);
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
    let mut tries = 0;
    loop {
        tries += 1;
        // An answer that was lost is given again, to the same key.
        let (connector, headers) = (connector.clone(), headers.clone());
        match call_with(connector, address, Method::POST, "/v1/join", headers, &body).await {
            Err(CallError::Silent { .. }) if tries < TRIES => tokio::time::sleep(PAUSE).await,
            answer => return Ok((key_pem, answer?)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_token_reads_as_it_was_written_and_half_of_one_does_not() {
        let token = JoinToken {
            secret: "ab".repeat(32),
            authority: "12".repeat(32),
        };
        assert_eq!(token.to_string().parse(), Ok(token.clone()));
        let half = format!("plj_{}", token.secret);
        for wrong in ["", "plt_x.y", &half, &token.to_string()[..100]] {
            assert_eq!(wrong.parse::<JoinToken>(), Err(()), "{wrong}");
        }
    }
}
