//! Gets an access token for a mail server with OAuth's client credentials grant, as Exchange Online requires.

use crate::error::DeliveryError;
use bytes::Bytes;
use http::Request;
use http::header::CONTENT_TYPE;
use http_body_util::Full;
use platform_transport::HttpClient;
use serde_json::Value;
use std::sync::LazyLock;
use std::time::Duration;
use url::{Url, form_urlencoded};

const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 64 * 1024;
const MAX_SETTING_BYTES: usize = 2_000;

static HTTP: LazyLock<HttpClient<Full<Bytes>>> = LazyLock::new(HttpClient::external);

/// The platform's registration with the mail server's identity provider.
pub struct OAuthClient {
    pub token_url: String,
    pub client_id: String,
    pub scope: String,
}

impl OAuthClient {
    pub(crate) fn check(&self) -> Result<(), DeliveryError> {
        for (name, value) in [
            ("token URL", &self.token_url),
            ("client id", &self.client_id),
            ("scope", &self.scope),
        ] {
            if !(1..=MAX_SETTING_BYTES).contains(&value.len()) {
                return Err(DeliveryError::new(format!(
                    "the OAuth {name} must have 1 to {MAX_SETTING_BYTES} bytes"
                )));
            }
        }
        match Url::parse(&self.token_url) {
            Ok(url) if url.scheme() == "https" && !url.authority().contains('@') => Ok(()),
            _ => Err(DeliveryError::new("invalid OAuth token URL")
                .hint("write it as https://HOST/PATH, without a user or password")),
        }
    }

    /// Requests a new token. Tokens are not cached, because notifications are batched and mail is infrequent.
    pub(crate) async fn access_token(&self, secret: &str) -> Result<String, DeliveryError> {
        let failed = |reason: String| {
            DeliveryError::new(format!(
                "failed to get an OAuth token for the mail server: {reason}"
            ))
            .hint("check the token URL, client id, client secret and scope")
        };
        let form = form_urlencoded::Serializer::new(String::new())
            .append_pair("grant_type", "client_credentials")
            .append_pair("client_id", &self.client_id)
            .append_pair("client_secret", secret)
            .append_pair("scope", &self.scope)
            .finish();
        let request = Request::post(&self.token_url)
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Full::from(form))
            .map_err(|error| failed(error.to_string()))?;
        let (status, body) = HTTP
            .fetch(request, MAX_RESPONSE_BYTES, TIMEOUT)
            .await
            .map_err(failed)?;
        let response: Value = serde_json::from_slice(&body).unwrap_or_default();
        match (
            response["access_token"].as_str(),
            response["error"].as_str(),
        ) {
            (Some(token), _) if status.is_success() => Ok(token.to_owned()),
            (_, Some(code)) => Err(failed(format!("{status}, {code:.60}"))),
            _ => Err(failed(format!("{status} without a token"))),
        }
    }
}
